# Sourced by the scripts beside it: a scratch folder, a namespace of their own, and counted checks.
set -u
: "${KUBECONFIG:?start a lab first, and load its environment (kybern-lab env)}"
HERE=$(cd "$(dirname "$0")" && pwd)
NS=clients-$$
SCRATCH=$(mktemp -d)
passed=0 failed=0
cd "$SCRATCH" || exit
k() { "${KUBECTL:-kubectl}" --cache-dir="$SCRATCH/cache" --namespace="$NS" "$@"; }

# check STATUS PATTERN COMMAND...: the command exits with STATUS and prints something that matches.
check() {
  local status=$1 pattern=$2 output
  shift 2
  output=$("$@" 2>&1)
  if [ $? = "$status" ] && grep -Eq -- "$pattern" <<<"$output"; then
    passed=$((passed + 1))
  else
    failed=$((failed + 1))
    printf 'FAILED: %s\n  expected status %s and /%s/, got:\n%s\n' "$*" "$status" "$pattern" "$(tail -n 15 <<<"$output")"
  fi
}
ok() { check 0 "$@"; }
refused() { check 1 "$@"; }

finish() {
  ok deleted k delete namespace "$NS" --timeout=180s
  rm -rf "$SCRATCH"
  echo "$passed passed, $failed failed"
  exit $((failed > 0))
}
ok created k create namespace "$NS"
ok '' k wait --for=create serviceaccount/default
