"""The merge of an edit with the latest version, judged by what the server reads from the merged text."""

import pytest
import pytest_asyncio

from kybern.api.decoding import decode_yaml

pytestmark = pytest.mark.asyncio(loop_scope="session")

_MERGE = """async ([base, mine, theirs]) => {
    const [{ merge }, { write }] = await Promise.all([import("/ui/js/merge.js"), import("/ui/js/yaml.js")]);
    const textOf = (spec) => write({ metadata: { resourceVersion: "1" }, spec });
    return merge(textOf(base), typeof mine === "string" ? `${textOf()}spec:\\n ${mine}` : textOf(mine), textOf(theirs));
}"""


@pytest_asyncio.fixture(loop_scope="session")
async def merged(browse):
    """Merges three specs, of which the user's may be text. Returns the spec, or else the fields in conflict."""
    page = await (await browse()).open("/kinds")

    async def merge(base, mine, theirs):
        result = await page.evaluate(_MERGE, [base, mine, theirs])
        return [one["field"] for one in result["conflicts"]] or decode_yaml(result["text"].encode())[0]["spec"]

    return merge


def named(names):
    return {"list": [{"name": name} for name in names]}


async def test_a_change_of_quotes_alone_is_a_change(merged):
    for old, new in ((80, "80"), ("80", 80), (True, "true"), ("null", None)):
        base, retyped, other = {"a": old, "b": "x"}, {"a": new, "b": "x"}, {"a": old, "b": "z"}
        assert await merged(base, retyped, other) == await merged(base, other, retyped) == {"a": new, "b": "z"}
    assert await merged({"a": "old"}, "a: 'new'", {"a": "new"}) == {"a": "new"}


async def test_an_alias_stands_for_what_the_user_saw(merged):
    base, theirs = {"a": {"k": "old"}}, {"a": {"k": "old", "more": "theirs"}}
    assert await merged(base, "{a: &x {k: old}, b: *x}", theirs) == theirs | {"b": {"k": "old"}}
    expected = {"a": {"k": "new", "more": "theirs"}, "b": {"k": "new"}, "c": {"k": "new"}}
    assert await merged(base, "{a: &x {k: new}, b: *x, c: {<<: *x}}", theirs) == expected


async def test_a_list_keeps_the_order_that_either_has_given_it(merged):
    for base, one, other, expected in (
        ("ab", "a", "cab", "ca"),
        ("ab", "cab", "ba", "cba"),
        ("ab", "acb", "dab", "dacb"),
    ):
        for mine, theirs in ((one, other), (other, one)):
            assert await merged(named(base), named(mine), named(theirs)) == named(expected)
    assert await merged(named("abc"), named("bac"), named("acb")) == ["spec.list"]


async def test_a_list_that_had_a_name_twice_is_merged_as_a_whole(merged):
    assert await merged(named("aab"), named("a"), named("ab")) == ["spec.list"]


async def test_texts_reach_the_server_unchanged(merged):
    odd = ("a\x85b", "\u2028", "a\u2029\nb", "\x7f", "\ta\nb\n", " \n", "  \n  \n", "wait\x85\nnext\n", "\x80")
    texts = {f"k{index}": text for index, text in enumerate(odd)}
    assert await merged(texts, texts | {"new": "x"}, texts) == texts | {"new": "x"}
    folded = "a: >\n  x\n    y\n     \n  z\n"
    assert await merged({}, folded, {}) == decode_yaml(folded.encode())[0]
