"""What expressions come to: CEL's own functions, and those that Kubernetes adds."""

import pytest

from kybern.api import cel

OBJECT = {
    "a": [1, 2, 3],
    "s": "foo bar",
    "m": {"x": 1, "y": 2},
    "every": "90m",
    "share": 1.5,
    "my-field": "dash",
    "namespace": "word",
    "containers": [{"name": "a", "image": "x:1"}, {"name": "b", "image": "y"}],
}


def value(text):
    return cel.compile_expression(text, {"self": None}).evaluate({"self": OBJECT})


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        # CEL
        ("self.a.all(x, x > 0) && !self.a.exists(x, x > 3)", True),
        ("self.a.exists_one(x, x == 1)", True),
        ("self.a.existsOne(x, x > 1)", False),
        ("self.a.map(x, x > 1, x * 2)", [4, 6]),
        ("self.a.filter(x, x > 1).size()", 2),
        ("self.m.x / 0 == 1 || true", True),
        ("self.nope == 1 && false", False),
        ("[1, 'a', 2].exists(x, x > 1)", True),
        ("has(self.m.x) && !has(self.m.z)", True),
        ("dyn(1) == 1.0 && dyn(true) != 1", True),
        ("1 > 0.5", True),
        ("-7 / 2 == -3 && -7 % 2 == -1", True),
        ("2 in self.a && 'x' in self.m && !(5 in self.a)", True),
        ("self.a + [4]", [1, 2, 3, 4]),
        ("type(self.a) == list && type(1) == int", True),
        ("duration(self.every).getMinutes()", 90),
        ("timestamp('2026-01-31T23:30:00Z').getDate('+01:00')", 1),
        ("timestamp('2026-01-31T00:00:00Z') + duration('36h') > timestamp('2026-02-01T00:00:00Z')", True),
        ("string(duration('90m')) + string(1.5) + string(1.0)", "5400s1.51"),
        ("int('42') + int(1.9)", 43),
        ("'%s %d %.2f %x %s'.format([self.s, 3, 1.234, 255, [1, 'b']])", "foo bar 3 1.23 ff [1, b]"),
        ("self.s.split(' ')[1].upperAscii() + self.s.substring(0, 3).replace('o', '0')", "BARf00"),
        ("cel.bind(n, self.a.size(), n * n)", 9),
        # fields whose names are no words of CEL
        ("self.my__dash__field + self.__namespace__", "dashword"),
        # optional values
        ("self.?nope.orValue(3)", 3),
        ("self.?m.?x.orValue(self.nope)", 1),
        ("self.?a[?7].hasValue()", False),
        ("{?'x': self.?m.?x, ?'z': self.?m.?z}", {"x": 1}),
        ("self.?m.optMap(m, m.y + 1).value()", 3),
        # two variables
        ("self.m.exists(k, v, k == 'y' && v == 2)", True),
        ("self.a.all(i, v, v == i + 1)", True),
        ("self.m.transformMap(k, v, v + 1)", {"x": 2, "y": 3}),
        ("self.a.transformList(i, v, i > 0, v * 10)", [20, 30]),
        ("self.m.transformMapEntry(k, v, {string(v): k})", {"1": "x", "2": "y"}),
        # what Kubernetes adds
        ("quantity('1Gi').isGreaterThan(quantity('500Mi')) && isQuantity('1k') && !isQuantity('1x')", True),
        ("quantity('1.5').add(quantity('500m')).asInteger()", 2),
        ("self.a.isSorted() && !self.a.reverse().isSorted()", True),
        ("[self.a.sum(), self.a.min(), self.a.max(), self.a.indexOf(3), [1, 1].lastIndexOf(1)]", [6, 1, 3, 2, 1]),
        ("url('https://[::1]:80/a?b=c&b=d').getPort() + url('https://[::1]:80/').getHostname()", "80::1"),
        ("url('https://x.org/?b=c&b=d').getQuery()", {"b": ["c", "d"]}),
        ("isURL('https://x.org') && isURL('/path') && !isURL('x.org')", True),
        ("ip('fe80::1').family() == 6 && isIP('10.0.0.1') && !isIP('10.0.0.01') && ip('::1').isLoopback()", True),
        ("cidr('10.0.0.0/8').containsIP('10.1.1.1') && !cidr('10.0.0.0/8').containsCIDR('0.0.0.0/0')", True),
        ("string(cidr('10.9.8.7/8').masked().ip())", "10.0.0.0"),
        ("self.s.find('[a-z]+$') + self.s.findAll('[a-z]+', 1)[0]", "barfoo"),
        ("self.s.matches('^foo') && 'a\\nb'.matches('a.b') == false", True),
        ("semver('1.2.3').isLessThan(semver('1.10.0')) && semver('1.0.0-rc.2').isLessThan(semver('1.0.0'))", True),
        ("isSemver('v1.2') == false && isSemver('v1.2', true)", True),
        ("format.dns1123Label().validate('A b').hasValue()", True),
        ("format.named('dns1123Label').value().validate('ab').hasValue()", False),
        ("sets.contains(self.a, [1, 2]) && sets.equivalent([1, 1], [1]) && !sets.intersects([1], [2])", True),
        # what mutating policies make
        ("Object{spec: Object.spec{replicas: 3}}", {"spec": {"replicas": 3}}),
        ("JSONPatch{op: 'add', path: '/a/' + jsonpatch.escapeKey('b/c'), value: 1}",
         {"op": "add", "path": "/a/b~1c", "value": 1}),
    ],
)  # fmt: skip
def test_values(text, expected):
    assert value(text) == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("self.nope == 1", "no such key: nope"),
        ("self.a[5]", "index out of bounds: 5"),
        ("1 / (self.m.x - 1)", "division by zero"),
        ("9223372036854775807 + self.m.x", "integer overflow"),
        ("self.a + 1", "no such overload: _+_(list, int)"),
        ("self.a.all(x, x.y == 1)", "no such overload: int has no fields"),
        ("quantity(self.s)", "quantities must match"),
        ("self.s.matches(self.s + '(')", "error parsing regexp"),
        ("optional.none().value()", "optional.none() dereference"),
    ],
)
def test_evaluation_errors(text, message):
    with pytest.raises(cel.EvaluationError) as raised:
        value(text)
    assert message in str(raised.value)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("self.", "Syntax error"),
        ("nobody.x", "undeclared reference to 'nobody' (in container '')"),
        ("self.a.frobnicate()", "undeclared reference to 'frobnicate' (in container '')"),
        ("'a' + 1", "found no matching overload for '_+_' applied to '(string, int)'"),
        ("1", "rule must evaluate to bool, not int"),
        ("'" + "a" * 70_000 + "'", "the limit is 65536"),
    ],
)
def test_compile_errors(text, message):
    with pytest.raises(cel.CompileError) as raised:
        cel.compile_expression(text, {"self": None}, "bool", subject="rule")
    assert message in str(raised.value)


def test_lazy_variables():
    read = []

    def five(budget):
        read.append(budget)
        return 5

    lazy = cel.Lazy(five)
    variables = {"object": {"n": 1}, "variables": {"five": lazy, "never": cel.Lazy(lambda _: 1 // 0)}}
    program = cel.compile_expression("variables.five + variables.five + object.n", dict.fromkeys(variables))
    assert program.evaluate(variables) == 11
    assert len(read) == 1
    assert program.names == {"object", "variables"}
