. "$(dirname "$0")/lib.sh"

# A cluster file that `up` has written, perhaps in an earlier release, leaves a later change by hand alone.
[ -e kept.yaml ] || kybern cluster up root@192.168.1.11 root@192.168.1.101 --set reboots.timeout=700 --file kept.yaml --kubeconfig laptop.kubeconfig
by_hand=$(($(setting reboots.timeout) + 100))
kybern config set reboots.timeout=$by_hand
kybern cluster up --file kept.yaml --kubeconfig laptop.kubeconfig
expect $by_hand setting reboots.timeout

# A user may work in one namespace, with the first kubeconfig and with a renewed one, until the user is removed.
may() { kubectl --kubeconfig "$1" auth can-i create deployments -n "$2" 2>/dev/null || true; }
kybern user add $NS --role edit -n $NS --out first.kubeconfig --force
kybern user renew $NS --out second.kubeconfig --force
for file in first.kubeconfig second.kubeconfig; do
  expect yes may $file $NS
  expect no may $file default
done
kybern user remove $NS --yes
for file in first.kubeconfig second.kubeconfig; do
  timeout 60 sh -c "while kubectl --kubeconfig $file get --raw /api >/dev/null 2>&1; do sleep 1; done"
done

# A deleted claim comes back from the trash with its files.
mkdir -p photos
echo pixels >photos/cat
kybern volume import photos ./photos -n $NS
kubectl -n $NS delete pvc photos
timeout 240 sh -c "until kybern volume trash -n $NS | grep $NS/photos; do sleep 2; done"
kybern volume import photos --from-trash $NS/photos -n $NS
expect pixels read_claim photos kybern/busybox:1 cat
