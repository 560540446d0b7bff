#!/bin/bash
# Prepares a lab of one node for the Python client's end-to-end tests, which name public images.
# Usage: stand_ins.sh LAB. Afterwards the lab pulls no images.
set -eu
export DOCKER_HOST=unix:///run/kybern-lab/$1/n1/docker.sock
docker tag kybern/busybox:1 busybox
docker tag kybern/hello:1 nginx:1.15.4
docker tag kybern/hello:1 k8s.gcr.io/pause:2.0
made=$(docker create --network=none kybern/busybox:1 sh -c "echo '<h1>Welcome to nginx!</h1>' >/www/index.html; httpd -f -h /www")
docker commit "$made" nginx
docker rm "$made"
# This machine's Python with its libraries.
library=$(/usr/bin/python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')
ldd /usr/bin/python3 | grep -o '/[^ ]*' |
  tar --create --dereference --exclude='config-*' --transform='s,bin/python3$,bin/python,' --files-from=- /usr/bin/python3 "$library" |
  docker import --change='ENV PATH=/usr/bin' - python
kubectl apply -f - <<'END'
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: never-pull}
spec:
  reinvocationPolicy: Never
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE]}]
  mutations:
  - patchType: JSONPatch
    jsonPatch: {expression: '[JSONPatch{op: "add", path: "/spec/containers/0/imagePullPolicy", value: "Never"}]'}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: never-pull}
spec: {policyName: never-pull}
END
