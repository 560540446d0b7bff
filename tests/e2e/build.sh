#!/bin/bash
# Builds Kubernetes' end-to-end suite (1.20.2, unmodified) and the programs of its images, from Debian 12's packages.
# Usage: build.sh FOLDER. It installs nothing, and does not make again what exists.
set -eu
. "$(dirname "$0")/source.sh"

cd "$home"
mkdir -p debs/img/partial
if [ ! -x debian/usr/bin/etcd ] || [ ! -x debian/bin/dd ]; then
  # With an empty status file, apt fetches all dependencies.
  apt-get install -y -qq --download-only --no-install-recommends -o Debug::NoLocking=1 -o Dir::State::status=/dev/null \
    -o Dir::Cache::archives="$home/debs/img" \
    busybox bash curl netcat-openbsd bind9-dnsutils bind9-host conntrack coreutils iproute2 iperf libc-bin util-linux docker-registry
  (cd debs/img && apt-get download etcd-server)
  for package in debs/img/*.deb; do dpkg -x "$package" debian; done
fi

cd "$source"
build go-bindata ./vendor/github.com/go-bindata/go-bindata/go-bindata
[ -s test/e2e/generated/bindata.go ] ||
  go-bindata -nometadata -o test/e2e/generated/bindata.go -pkg generated -ignore .jpg -ignore .png -ignore .md \
    -ignore 'BUILD(\.bazel)?' test/{conformance/testdata,e2e/testing-manifests,e2e_node/testing-manifests,images,fixtures}/...
build agnhost ./test/images/agnhost
build ginkgo ./vendor/github.com/onsi/ginkgo/ginkgo
build nnp ./test/images/nonewprivs
build regression-issue-74839 ./test/images/regression-issue-74839
build sample-apiserver ./vendor/k8s.io/sample-apiserver
[ -x "$home/bin/e2e.test" ] || go test -vet=off -c "${quick[@]}" -o "$home/bin/e2e.test" ./test/e2e
[ -x "$home/bin/pause" ] || gcc -Os -static -o "$home/bin/pause" build/pause/linux/pause.c
