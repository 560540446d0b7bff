#!/usr/bin/env bash
# What node_tests.py runs in its machine. Writes /results.
#
#   guest.sh node_tests ARGUMENTS OF PYTEST...
#   guest.sh conformance RUNTIME ADDRESS
set -uo pipefail
export PATH=/opt/kybern/bin:$PATH HOME=/root
mkdir -p /results

echo "Linux $(uname -r), $(stat --file-system --format=%T /sys/fs/cgroup), $(systemctl --version | head -n 1)"
[ -e /sys/fs/cgroup/cgroup.controllers ] || exit 1

node_tests() {
  cd /kybern || return
  python -m pytest -p tests.vm.plugin --verbose --tb=short --color=no --timeout=1800 --junitxml=/results/node.xml \
    "$@" | tee /results/node.log
}

# A cluster of one machine, as the manual installs it.
cluster() {
  if [ "$1" = containerd ]; then
    # Where there is Docker, a node uses it.
    systemctl stop docker.socket docker && rm -f /run/docker.sock && chmod -x /usr/sbin/dockerd
    containerd config default | sed 's/SystemdCgroup = false/SystemdCgroup = true/' >/etc/containerd/config.toml
    systemctl restart containerd
  else
    chmod +x /usr/sbin/dockerd && systemctl start docker.socket docker
    docker info --format 'Docker {{.ServerVersion}}, driver {{.CgroupDriver}}'
  fi
  kybern init --node --name vm --address $ADDRESS --set node_grace_period=180 --set leader_lease=60 &&
    systemctl start kybern-store kybern-master kybern-node
}

# systemd ends the registry with this script.
start_registry() {
  # Where the stand-in images look for the node's mounts (tests/e2e/images.py).
  ln -sfT ../proc/1/ns/mnt /run/e2e-mnt
  printf '%s\n' 'version: 0.1' 'log: {level: error, accesslog: {disabled: true}}' 'http: {addr: "127.0.0.1:5000"}' \
    'storage: {filesystem: {rootdirectory: /e2e/registry}}' >/e2e/registry.yaml
  /e2e/docker-registry serve /e2e/registry.yaml &>>/results/registry.log &
}

conformance() {
  local out=/results/$1 ADDRESS=$2 name
  start_registry
  mkdir -p "$out"
  cluster "$1" || return
  export KUBECONFIG=/etc/kybern/admin.kubeconfig KUBE_TEST_REPO_LIST=/e2e/repositories.yaml
  for name in gcAuthenticated dockerLibrary e2e e2eVolume promoterE2e buildImage gc sigStorage gcrRelease private sample; do
    echo "${name}Registry: localhost:5000/e2e"
  done >$KUBE_TEST_REPO_LIST
  echo 'invalidRegistry: localhost:1/invalid' >>$KUBE_TEST_REPO_LIST
  /e2e/e2e.test --provider=skeleton --kubeconfig=$KUBECONFIG --kubectl-path=/e2e/kubectl --host=https://$ADDRESS:6443 \
    --report-dir="$out" --e2e-verify-service-account=false --disable-log-dump --num-nodes=1 --ginkgo.noColor \
    --ginkgo.focus="$(cat "/e2e/$1.focus")" 2>&1 | tee "$out/log" |
    grep --line-buffered -oP '\{"msg":"\K(PASSED|FAILED) .*?(?=","total)|^(Will run|Ran \d|SUCCESS!|FAIL!).*'
  local code=$?
  journalctl --no-pager --unit 'kybern-*' >"$out/journal"
  kybern reset --yes
  return $code
}

"$@"
