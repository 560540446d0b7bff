#!/usr/bin/env bash
# What the machine of arm64.sh runs: one stage at each boot.
set -euo pipefail
. /kybern/common.sh
export PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/root LANG=C.UTF-8

# Shows a command, and runs it.
run() { echo "[$SECONDS s] \$ $*" >&2; "$@"; }
# Runs a command until a line of its output matches $1.
expect() {
  local output deadline=$((SECONDS + 180))
  until output=$(run "${@:2}") && grep -qE "$1" <<<"$output"; do
    echo "$output"
    [ $SECONDS -lt $deadline ] || { echo "no line matches: $1"; return 1; }
    sleep 10
  done
  echo "$output"
}

# As the first process, among packages that are only unpacked.
stage_debian() {
  trap 'sync; mount -o remount,ro /; busybox poweroff -f' EXIT
  mount -t proc proc /proc
  mount -t sysfs sys /sys
  mount -t tmpfs run /run
  ln -s /proc/self/fd /dev/fd
  export DEBIAN_FRONTEND=noninteractive
  printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
  chmod +x /usr/sbin/policy-rc.d
  # base-files needs it before mawk is configured.
  ln -s mawk /usr/bin/awk
  # Every file is there already, so the order in which packages are unpacked does not matter.
  local dpkg=(dpkg --force-depends --force-confold --force-unsafe-io --path-exclude='/usr/share/'{doc,locale,man}'/*')
  cd /var/cache/apt/archives
  "${dpkg[@]}" --install base-passwd_*.deb
  "${dpkg[@]}" --unpack ./*.deb 2>&1 | grep --line-buffered -E '^Unpacking|error'
  rm /usr/bin/awk
  "${dpkg[@]}" --configure mawk
  "${dpkg[@]}" --configure --pending
  rm ./*.deb /usr/sbin/policy-rc.d
  depmod

  ROOT=
  inside() { "$@"; }
  trim_system
  cat >/etc/systemd/system/stage.service <<'UNIT'
[Unit]
SuccessAction=poweroff-force
FailureAction=poweroff-force
[Service]
ExecStart=/stage
PassEnvironment=STAGE
StandardOutput=tty
[Install]
WantedBy=multi-user.target
UNIT
  systemctl --quiet enable stage
}

stage_install() {
  PIP_NO_INDEX=1 PIP_FIND_LINKS=/kybern/wheels PIP_COMPILE=0 run /kybern/install.sh --node /kybern/wheels/kybern-*.whl
  cp -r /kybern/compiled/. /opt/kybern/lib/python3.11/site-packages
  run /opt/kybern/bin/python -m pip check
}

stage_check() {
  trap '[ $? = 0 ] || { journalctl --no-pager --lines=200 --unit "kybern-*" --unit docker; kubectl describe pods; }' EXIT
  export KUBECONFIG=/etc/kybern/admin.kubeconfig
  expect aarch64 uname --all
  ip link add eth0 type dummy
  ip address add 192.168.77.2/24 dev eth0
  ip link set eth0 up
  ip route add default dev eth0

  run kybern up
  run kubectl version
  expect 'box +Ready .* arm64$' kubectl get nodes --output wide --label-columns kubernetes.io/arch
  run kubectl rollout status deployment/hello --timeout=5m
  expect '^hello 1 from hello-' kubectl exec deployment/hello -- wget -qO- http://hello.default.svc.cluster.local/
  expect 'response:200' kubectl logs --selector app=hello --tail=2

  # A volume, a backup of it, and a restore under another name.
  mkdir /mnt/backup
  run kybern config set volume_backup.destination=/mnt/backup
  claim data | run kubectl apply --filename -
  start_pod data
  run kubectl exec data -- sh -c 'uname -m >/data/file'
  run kybern backup volume run data
  run kybern backup volume restore copy --from data
  start_pod copy
  expect '^aarch64$' kubectl exec copy -- cat /data/file

  expect '^No findings' kybern status
  run free --mega
}

claim() {
  cat <<YAML
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
YAML
}

# Starts a pod that has the claim of the same name at /data.
start_pod() {
  run kubectl apply --filename - <<YAML
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  containers: [{name: main, image: "kybern/busybox:1", command: [sleep, 1d], volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: $1}}]
YAML
  run kubectl wait "pod/$1" --for=condition=Ready --timeout=5m
}

"stage_$1"
printf '\nstage %s has passed\n' "$1"
