#!/bin/bash
# Builds a cloud-controller-manager for AWS from main.go and the source of Kubernetes 1.20.2 in Debian 12.
# Usage: build.sh FOLDER. It installs nothing, and does not make again what exists.
set -eu
here=$(realpath "$(dirname "$0")")
. "$here/../../e2e/source.sh"
# Only a package inside the source finds its vendored libraries.
install -D "$here/main.go" cmd/aws-cloud-controller-manager/main.go
build cloud-controller-manager ./cmd/aws-cloud-controller-manager
