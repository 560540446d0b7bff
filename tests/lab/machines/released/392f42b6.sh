. "$(dirname "$0")/lib.sh"

# A Compose project keeps its pod through an unchanged `up`, even if an earlier release has started it.
mkdir -p notes
cd notes
cat >compose.yaml <<END
services:
  db: {image: 'kybern/busybox:1', command: sleep 9000, restart: always, stop_grace_period: 1s, volumes: ['data:/data']}
volumes: {data: }
END
pod() { kubectl -n notes get pod db-0 --output 'jsonpath={.metadata.uid} {.status.containerStatuses[*].containerID}'; }
if [ ! -e pod ]; then
  kybern compose up --wait --no-data
  kybern compose exec -T db sh -c 'echo first >/data/rows'
  pod >pod
fi
kybern compose up --wait
expect "$(cat pod)" pod

# Its volume outlasts `down`, and can be exported.
kybern compose down
kybern volume export data $NS.tar -n notes
expect first tar -xOf $NS.tar --wildcards '*rows'
kybern compose up --wait
expect first kybern compose exec -T db cat /data/rows
pod >pod
