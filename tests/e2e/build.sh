#!/bin/bash
# Builds Kubernetes' end-to-end suite (1.20.2, unmodified) and the programs of its images, from Debian 12's packages.
# Usage: build.sh FOLDER. It installs nothing, and does not make again what exists.
set -eu
mkdir -p "$1"/{bin,debs/img/partial,gopath/src/k8s.io}
cd "$1"
home=$PWD source=$PWD/gopath/src/k8s.io/kubernetes

if [ ! -d "$source" ]; then
  # Source lists of our own, so that the machine's stay as they are.
  mkdir -p apt/{parts,lists/partial}
  for list in /etc/apt/sources.list /etc/apt/sources.list.d/debian.sources; do
    [ ! -f $list ] || sed 's/^Types: deb$/Types: deb-src/; /^deb-src /d; s/^deb /deb-src /' $list >"apt/parts/${list##*/}"
  done
  own=(-o Dir::Etc::sourcelist=/dev/null -o Dir::Etc::sourceparts="$home/apt/parts" -o Dir::State::lists="$home/apt/lists" -o Dir::Cache="$home/apt")
  apt-get "${own[@]}" -qq update
  (cd debs && apt-get "${own[@]}" source --download-only kubernetes)
  tar xzf debs/kubernetes_*really1.20.2.orig.tar.gz
  mv kubernetes-1.20.2 "$source"
fi
if [ ! -x bin/kubectl ]; then
  (cd debs && apt-get download golang-1.19-go golang-1.19-src kubernetes-client)
  for package in debs/*.deb; do dpkg -x "$package" tools; done
  cp tools/usr/bin/kubectl bin/
fi
if [ ! -x debian/usr/bin/etcd ] || [ ! -x debian/bin/dd ]; then
  # With an empty status file, apt fetches all dependencies.
  apt-get install -y -qq --download-only --no-install-recommends -o Debug::NoLocking=1 -o Dir::State::status=/dev/null \
    -o Dir::Cache::archives="$home/debs/img" \
    busybox bash curl netcat-openbsd bind9-dnsutils bind9-host conntrack coreutils iproute2 iperf libc-bin util-linux docker-registry
  (cd debs/img && apt-get download etcd-server)
  for package in debs/img/*.deb; do dpkg -x "$package" debian; done
fi

export GOROOT=$home/tools/usr/lib/go-1.19 GOPATH=$home/gopath GOCACHE=$home/gocache
export GO111MODULE=off GOPROXY=off GOFLAGS= CGO_ENABLED=0 GOGC=400 PATH=$home/tools/usr/lib/go-1.19/bin:$home/bin:$PATH
cd "$source"
# Without optimization, which would take longer than it saves.
quick=(-gcflags='all=-N -l -dwarf=false' -ldflags='-s -w')
build() { [ -x "$home/bin/$1" ] || go build "${quick[@]}" -o "$home/bin/$1" "$2"; }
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
