"""Trust bundles, pod certificates and service account tokens, as the programs in pods get them."""

from __future__ import annotations

import base64
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from kybern import pki
from kybern.document import Document
from tests.lab.conformance.spaces import RefusedError, Space, conditions
from tests.lab.conformance.specs import container, pod, python_pod, with_volume

_PATH_KEY = "example.com/path"
_ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"


def _signer(space: Space) -> str:
    return f"example.com/{space.name}"


def _bundle(space: Space, name: str, signer: str = "", **labels: str) -> pki.KeyPair:
    """Publish a new CA. A signer's bundles have its name as their prefix."""
    ca = pki.new_ca(name, pki.utc_now())
    spec = {"trustBundle": ca.cert_pem.decode(), **({"signerName": signer} if signer else {})}
    prefix = f"{signer.replace('/', ':')}:" if signer else f"{space.name}."
    space.create("ClusterTrustBundle", prefix + name, {"labels": labels}, spec=spec)
    return ca


def _bundles(space: Space) -> dict[str, str]:
    """Bundles of the test's signer, of another signer and of none."""
    made = {name: _bundle(space, name, _signer(space), alive=alive) for name, alive in zip("abc", "yyn", strict=True)}
    made |= {"other": _bundle(space, "other", f"{_signer(space)}x", alive="y"), "free": _bundle(space, "free")}
    return {name: ca.cert_pem.decode() for name, ca in made.items()}


def _projected(*sources: Document) -> Document:
    return {"sources": [{"clusterTrustBundle": {"path": "trust.pem", **source}} for source in sources]}


def _certificates(text: str) -> list[str]:
    """The certificates of a file, in a fixed order. Nothing else may be in it."""
    found = x509.load_pem_x509_certificates(text.encode()) if text else []
    blocks = sorted(each.public_bytes(serialization.Encoding.PEM).decode() for each in found)
    assert len("".join(blocks)) == len(text)
    return blocks


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ({"name": "free"}, ["free"]),
        ({"name": "missing", "optional": True}, []),
        ({"labelSelector": {"matchLabels": {"alive": "y"}}}, ["a", "b"]),
        ({"labelSelector": {}}, ["a", "b", "c"]),
        ({"labelSelector": {"matchLabels": {"alive": "maybe"}}, "optional": True}, []),
        ({"optional": True}, []),
    ],
    ids=["name", "missing", "labels", "all", "no-match", "no-selector"],
)
def test_a_pod_gets_the_trust_bundles_that_it_selects(space: Space, source: Document, expected: list[str]) -> None:
    made, reading = _bundles(space), pod(container("stat -Lc %a /v/trust.pem; cat /v/trust.pem"))
    mode, _, text = space.finish("a", with_volume(reading, projected=_projected(_own(space, source)))).partition("\n")
    assert (mode, _certificates(text)) == ("644", sorted(made[name] for name in expected))


def _own(space: Space, source: Document) -> Document:
    return source | ({"name": f"{space.name}.{source['name']}"} if "name" in source else {"signerName": _signer(space)})


@pytest.mark.parametrize(
    "source", [{"name": "missing"}, {"labelSelector": {"matchLabels": {"alive": "maybe"}}}], ids=["name", "labels"]
)
def test_a_pod_waits_for_a_trust_bundle_that_it_needs(space: Space, source: Document) -> None:
    _bundles(space)
    space.create("Pod", "a", spec=with_volume(pod(), projected=_projected(_own(space, source) | {"optional": False})))
    space.until(lambda: space.items("Event", fieldSelector="reason=FailedMount"), "the node says what is missing")
    found = space.wait("Pod", "a", lambda found: conditions(found)["Ready"])
    ready = conditions(found)["Ready"]
    assert (found["status"]["phase"], ready["status"], ready["reason"]) == ("Pending", "False", "ContainersNotReady")
    assert ready["message"] == "containers with unready status: [main]"


def test_two_containers_get_different_trust_bundles(space: Space) -> None:
    made = _bundles(space)
    sources: dict[str, Document] = {"free": {"name": "free"}, "c": {"labelSelector": {"matchLabels": {"alive": "n"}}}}
    containers = [container("cat /v/trust.pem", n, volumeMounts=[{"name": n, "mountPath": "/v"}]) for n in sources]
    volumes = [{"name": name, "projected": _projected(_own(space, source))} for name, source in sources.items()]
    space.finish("a", pod(*containers, volumes=volumes))
    assert {name: space.log("a", name) for name in sources} == {name: made[name] for name in sources}


def test_150_trust_bundles_as_files_as_volumes_and_in_one_file(space: Space) -> None:
    made = [_bundle(space, f"{n:03}", _signer(space)).cert_pem.decode() for n in range(150)]
    sources = [{"name": f"example.com:{space.name}:{n:03}", "path": f"{n:03}.pem"} for n in range(150)]
    reading = pod(container("cat /v/*.pem"))
    assert space.finish("files", with_volume(reading, projected=_projected(*sources))) == "".join(made)
    mounts = [{"name": f"v{n}", "mountPath": f"/v/{n:03}"} for n in range(150)]
    volumes = [{"name": f"v{n}", "projected": _projected(source)} for n, source in enumerate(sources)]
    spec = pod(container("cat /v/*/*.pem", volumeMounts=mounts), volumes=volumes)
    assert space.finish("volumes", spec) == "".join(made)
    joined = with_volume(reading, projected=_projected(_own(space, {"labelSelector": {}})))
    assert _certificates(space.finish("joined", joined)) == sorted(made)


def _with_certificate(space: Space, spec: Document, **fields: Any) -> Document:
    own = {"signerName": _signer(space), "keyType": "ECDSAP256", "credentialBundlePath": "credentials.pem", **fields}
    sources = [{"podCertificate": own}, *_projected(_own(space, {"labelSelector": {}}))["sources"]]
    return with_volume(spec, projected={"sources": sources})


def _sign(space: Space, ca: pki.KeyPair, name: str) -> None:
    """Act as the signer for one pod. The certificate lasts as long as is asked, and has the pod's name for DNS."""
    (request,) = space.until(
        lambda: [each for each in space.items("PodCertificateRequest") if each["spec"]["podName"] == name],
        f"the node asks for the certificate of {name}",
    )
    spec, asking = request["spec"], space.get("Pod", name)
    assert (spec["podUID"], spec["nodeName"]) == (asking["metadata"]["uid"], asking["spec"]["nodeName"])
    path = spec.get("unverifiedUserAnnotations", {}).get(_PATH_KEY, f"/{spec['serviceAccountName']}/{name}")
    names = [x509.UniformResourceIdentifier(f"spiffe://test{path}"), x509.DNSName(f"{name}.{space.name}.svc")]
    key = x509.load_der_x509_csr(base64.b64decode(spec["stubPKCS10Request"])).public_key()
    begin = datetime.now(UTC).replace(microsecond=0) - timedelta(minutes=2)
    end = begin + timedelta(seconds=spec["maxExpirationSeconds"])
    certificate = (
        x509.CertificateBuilder(ca.cert.subject, x509.Name([]), key, x509.random_serial_number(), begin, end)
        .add_extension(x509.SubjectAlternativeName(names), critical=True)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca.key.public_key()), critical=False)
        .sign(ca.key, hashes.SHA256())
    )
    times = {"notBefore": begin, "beginRefreshAt": end - timedelta(minutes=30), "notAfter": end}
    status: Document = {field: f"{time:%Y-%m-%dT%H:%M:%SZ}" for field, time in times.items()}
    status["certificateChain"] = certificate.public_bytes(serialization.Encoding.PEM).decode()
    issued = {"type": "Issued", "status": "True", "reason": "Signed", "message": ""}
    status["conditions"] = [issued | {"lastTransitionTime": status["notBefore"]}]
    space.update("PodCertificateRequest", request["metadata"]["name"], lambda r: r.update(status=status), "status")


def test_two_pods_authenticate_each_other_with_their_certificates(space: Space) -> None:
    ca = _bundle(space, "ca", _signer(space))
    confined = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    # Docker and containerd 2 set this for every pod. With containerd 1, the server could not listen on its port.
    low_ports = {"sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}]}
    space.create("Service", "server", spec={"selector": {"app": "server"}, "ports": [{"port": 443}]})
    roles = {"server": ("tls_server",), "client": ("tls_client", f"https://server.{space.name}.svc/")}
    for (name, words), node in zip(roles.items(), space.lab.file.nodes, strict=True):
        spec = _with_certificate(space, python_pod(*words, securityContext=confined)) | {
            "nodeName": node,
            "securityContext": low_ports,
        }
        space.create("Pod", name, {"labels": {"app": name}}, spec=spec)
        _sign(space, ca, name)
    space.until(
        lambda: "the server saw spiffe://test/default/client" in space.log("client"),
        lambda: f"client: {space.log('client')[-300:]}; server: {space.log('server')[-300:]}",
    )


@pytest.mark.parametrize(
    ("fields", "hours", "path"),
    [
        ({}, 24, "/default/a"),
        ({"maxExpirationSeconds": 3600}, 1, "/default/a"),
        ({"userAnnotations": {_PATH_KEY: "/chosen"}}, 24, "/chosen"),
    ],
    ids=["default", "hour", "annotations"],
)
def test_a_pod_gets_the_certificate_that_it_asks_for(space: Space, fields: Document, hours: int, path: str) -> None:
    ca = _bundle(space, "ca", _signer(space))
    space.create("Pod", "a", spec=_with_certificate(space, pod(), **fields))
    _sign(space, ca, "a")
    space.ready("a")
    text = space.run("a", "cat /v/credentials.pem").encode()
    (certificate,) = x509.load_pem_x509_certificates(text)
    assert serialization.load_pem_private_key(text, None).public_key() == certificate.public_key()
    assert certificate.not_valid_after_utc - certificate.not_valid_before_utc == timedelta(hours=hours)
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.UniformResourceIdentifier) == [f"spiffe://test{path}"]


@pytest.mark.parametrize(("seconds", "rule"), [(3599, ">= 3600"), (7862401, "<= 7862400")], ids=["short", "long"])
def test_a_certificates_lifetime_has_bounds(space: Space, seconds: int, rule: str) -> None:
    with pytest.raises(RefusedError, match=f"if provided, maxExpirationSeconds must be {rule}"):
        space.create("Pod", "a", spec=_with_certificate(space, pod(), maxExpirationSeconds=seconds))


def test_a_pod_verifies_its_token_with_the_issuers_keys(space: Space) -> None:
    token = {"serviceAccountToken": {"path": "token", "audience": "shop"}}
    spec = with_volume(python_pod("verify_token", "shop"), projected={"sources": [token]})
    assert space.finish("a", spec) == f"system:serviceaccount:{space.name}:default\n"


def test_a_pod_has_its_accounts_token_the_ca_and_its_namespace(space: Space) -> None:
    space.create("ServiceAccount", "shop")
    space.start("a", pod(serviceAccountName="shop"))
    token, ca, namespace = (space.run("a", f"cat {_ACCOUNT}/{file}") for file in ("token", "ca.crt", "namespace"))
    assert (ca, namespace) == (space.get("ConfigMap", "kube-root-ca.crt")["data"]["ca.crt"].strip(), space.name)
    review = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}}
    user = space.post("/apis/authentication.k8s.io/v1/tokenreviews", review)["status"]["user"]
    assert user["username"] == f"system:serviceaccount:{space.name}:shop"
    assert set(user["groups"]) == {
        "system:authenticated",
        *(f"system:serviceaccounts{x}" for x in ("", f":{namespace}")),
    }
    extra = {key.removeprefix("authentication.kubernetes.io/"): values for key, values in user["extra"].items()}
    found = space.get("Pod", "a")
    assert (extra["pod-name"], extra["pod-uid"]) == (["a"], [found["metadata"]["uid"]])
    assert extra["node-name"] == [found["spec"]["nodeName"]]
    assert extra["credential-id"][0].startswith("JTI=")
