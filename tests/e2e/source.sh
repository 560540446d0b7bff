# Unpacks Kubernetes 1.20.2 and Go from Debian 12's packages into the folder $1, and enters the source.
# Build scripts source this file. `build NAME PACKAGE` then makes $home/bin/NAME, unless it exists.
mkdir -p "$1"/{bin,debs,gopath/src/k8s.io}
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

export GOROOT=$home/tools/usr/lib/go-1.19 GOPATH=$home/gopath GOCACHE=$home/gocache
export GO111MODULE=off GOPROXY=off GOFLAGS= CGO_ENABLED=0 GOGC=400 PATH=$home/tools/usr/lib/go-1.19/bin:$home/bin:$PATH
cd "$source"
# Without optimization, which would take longer than it saves.
quick=(-gcflags='all=-N -l -dwarf=false' -ldflags='-s -w')
build() { [ -x "$home/bin/$1" ] || go build "${quick[@]}" -o "$home/bin/$1" "$2"; }
