# For the scripts here, which are named after the release that they were written for. They run on m1, on that release and
# on every later one, so only add to them. Each leaves its files in the current folder for its next run.
set -euo pipefail
export KUBECONFIG=/etc/kybern/admin.kubeconfig
NS=script-$$
kubectl create namespace $NS

# expect TEXT COMMAND...: the command succeeds, and prints exactly that.
expect() {
  local wanted=$1 found
  shift
  found=$("$@")
  [ "$found" = "$wanted" ] || { echo "$*: expected '$wanted', got '$found'" >&2; exit 1; }
}
# The value of a setting that is a number.
setting() { kybern config get "$1" | grep -om1 '^[0-9]*'; }
# read_claim CLAIM IMAGE FILE: what a pod sees in that file. The pod is gone afterwards.
read_claim() {
  kubectl -n $NS apply --filename - >/dev/null <<END
apiVersion: v1
kind: Pod
metadata: {name: reader}
spec:
  restartPolicy: Never
  containers: [{name: main, image: '$2', command: [cat, /data/$3], volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: $1}}]
END
  kubectl -n $NS wait pod/reader --for=jsonpath={.status.phase}=Succeeded --timeout=4m >/dev/null
  kubectl -n $NS logs reader
  kubectl -n $NS delete pod reader >/dev/null
}
