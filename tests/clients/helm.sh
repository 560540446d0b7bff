#!/bin/bash
# A chart with a CRD, hooks and a test, from installation to removal. HELM names the program.
. "$(dirname "$0")/checks.sh"
h() { "${HELM:-helm}" --namespace="$NS" "$@"; }
CHART=$HERE/chart
# Helm 3 applies on the client alone.
if h version --short | grep -q '^v3'; then ways=(--wait); else ways=(--server-side=true --server-side=false); fi
for way in "${ways[@]}"; do
  ok 'STATUS: deployed' h install site "$CHART" --wait "$way"
  ok 'revision 1' k logs job/site-migrate
  ok 'site +version 1' k get greetings
  ok 'hello 1' h test site --logs
  ok 'site.*deployed' h list
  ok 'STATUS: deployed' h status site
  ok 'kind: Greeting' h get manifest site
  ok 'kind: Job' h get hooks site
  password=$(k get secret site -o 'jsonpath={.data.password}')
  ok 'pending-upgrade' h upgrade site "$CHART" --dry-run=server "$way"
  ok 'REVISION: 2' h upgrade site "$CHART" --set version=2 --wait "$way"
  ok 'revision 2' k logs job/site-migrate
  ok 'hello 2' h test site --logs
  ok '' test "$password" = "$(k get secret site -o 'jsonpath={.data.password}')"
  refused 'pre-upgrade hooks failed' h upgrade site "$CHART" --set version=2,migration=false --wait "$way"
  ok 'success' h rollback site 1 --wait
  ok 'Rollback to 1' h history site
  ok 'site +version 1' k get greetings
  ok 'kind: Deployment' h template other "$CHART" --validate
  ok uninstalled h uninstall site --wait
  ok 'No resources' k get deployments,services,greetings,secrets
done
ok deleted k delete -f "$CHART/crds"
finish
