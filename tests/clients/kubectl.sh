#!/bin/bash
# Every verb of kubectl against a lab. KUBECTL names the program. It drains a node, so use a lab of your own.
. "$(dirname "$0")/checks.sh"
BOX=kybern/busybox:1 WAIT=--timeout=180s
NODE=$(k get nodes -o 'jsonpath={.items[0].metadata.name}')

# --- discovery
ok 'Server Version: v1.37' k version
ok 'deployments +deploy +apps/v1' k api-resources
ok '^batch/v1' k api-versions
ok 'is running at' k cluster-info
ok 'etcd-0 +Healthy' k get componentstatuses
ok 'imagePullPolicy' k explain pod.spec.containers
ok 'imagePullPolicy' k explain pod.spec.containers --output=plaintext-openapiv2
while read -r plural version; do
  ok 'FIELDS' k explain "$plural" --api-version="$version" --recursive
done < <(k api-resources --no-headers | awk '{print $1, $(NF-2)}')

# --- create
k create configmap file --from-literal=a=1 --dry-run=client -o yaml >map.yaml
ok created k create -f map.yaml
refused AlreadyExists k create -f map.yaml
ok created k create secret generic login --from-literal=a=1
ok created k create secret docker-registry pull --docker-username=a --docker-password=b
ok created k create serviceaccount robot
ok created k create job once --image=$BOX -- true
ok created k create role reader --verb=get,list --resource=pods,deployments/scale
ok created k create rolebinding reader --role=reader --serviceaccount="$NS:robot"
ok created k create quota most --hard=pods=50
ok created k create ingress web --class=none --rule='web.example/*=web:80'
ok created k create cronjob yearly --image=$BOX --schedule=@yearly -- true
ok created k create job now --from=cronjob/yearly
ok created k create pdb other --selector=app=other --min-available=50%
ok created k create priorityclass "$NS" --value=5
ok created k create service nodeport port --tcp=80:8080
ok created k create service externalname far --external-name=far.example
ok 'server dry run' k create configmap dry --dry-run=server
refused NotFound k get configmap dry

# --- apply
k create deployment web --image=kybern/hello:1 --port=8080 --dry-run=client -o yaml |
  grep -Ev 'status:|strategy:|resources:|creationTimestamp' >web.yaml
sed 's/replicas: 1/minReadySeconds: 1/' web.yaml >slow.yaml
ok created k apply -f web.yaml
ok unchanged k apply -f web.yaml
ok '^$' k diff -f web.yaml
refused '^\+  minReadySeconds' k diff -f slow.yaml
refused '^\+  minReadySeconds' k diff --server-side -f slow.yaml
ok 'server dry run' k apply -f slow.yaml --dry-run=server
ok configured k apply -f slow.yaml
ok minReadySeconds k apply view-last-applied deployment/web
# Going over to server-side apply and changing a field in one step is no conflict.
sed -i 's/minReadySeconds: 1/minReadySeconds: 2/' slow.yaml
ok serverside-applied k apply --server-side -f slow.yaml
ok 'minReadySeconds: 2' k apply view-last-applied deployment/web
ok serverside-applied k apply --server-side -f web.yaml
ok '^$' k get deployment web -o 'jsonpath={.spec.minReadySeconds}'
refused 'unknown field "spec.replica"' k apply -f <(sed s/replicas/replica/ web.yaml)
refused 'no matches for kind' k apply -f <(sed s/Deployment/Nothing/ web.yaml)
ok created k apply -f "$HERE/chart/crds"
ok 'condition met' k wait --for=condition=Established crd/greetings.clients.example
greeting() { echo "{\"apiVersion\": \"clients.example/v1\", \"kind\": \"Greeting\", \"metadata\": {\"name\": \"hi\"}, \"spec\": {\"text\": $1}}"; }
ok created k apply -f <(greeting '"one"')
ok configured k apply -f <(greeting '"two"')
refused 'must be of type string' k apply -f <(greeting 3)
ok 'hi +two' k get greetings
ok 'text.*string' k explain greeting.spec
ok 'text.*string' k explain greeting.spec --output=plaintext-openapiv2
labelled() { printf 'apiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s, labels: {set: %s}}\n' "$1" "$2"; }
ok created k apply -f <(labelled a one)
ok 'configmap/a pruned' k apply --prune -l set=one -f <(labelled b one)
KUBECTL_APPLYSET=true ok created k apply --prune --applyset=set -f <(labelled c two)
KUBECTL_APPLYSET=true ok 'configmap/c pruned' k apply --prune --applyset=set -f <(labelled d two)
echo 'configMapGenerator: [{name: made, literals: [a=1]}]' >kustomization.yaml
ok 'made-.* created' k apply -k .

# --- get and describe
ok 'successfully rolled out' k rollout status deployment/web $WAIT
ok exposed k expose deployment web --port=80 --target-port=8080
ok created k run box --image=$BOX -- sh -c 'trap exit TERM; echo begun; sleep 3600 & wait'
ok created k run crash --image=$BOX -- sh -c 'echo crashed; exit 1'
ok 'condition met' k wait --for=condition=Ready pod/box $WAIT
ok 'condition met' k wait '--for=jsonpath={.status.succeeded}=1' job/once $WAIT
for how in -owide -oyaml -ojson -oname '-ojsonpath={..name}' -ocustom-columns=N:.metadata.name -A -lrun=box \
  --field-selector=status.phase=Running --sort-by=.metadata.creationTimestamp --chunk-size=1 --show-labels; do
  ok box k get pods "$how"
done
ok 'ADDED +box' k get pods --watch --output-watch-events --request-timeout=5s
ok '' k get pods --watch-only --request-timeout=5s
ok replicaset.apps/web k get all
ok service/web k get pod/box service/web
ok 'web +1 +1' k get deployment web --subresource=scale
ok '^ok' k get --raw /readyz
ok '^$' k get pod none --ignore-not-found
for what in pod/box deployment/web "node/$NODE" service/web "namespace/$NS" greeting/hi job/once cronjob/yearly \
  ingress/web pdb/other quota/most serviceaccount/robot secret/login role/reader replicasets endpointslices; do
  ok '^Name:' k describe "$what"
done
ok Scheduled k events
ok Started k events --for=pod/box
ok Scheduled k get events
ok Scheduled k get events.events.k8s.io --field-selector=regarding.name=box
ok begun k cluster-info dump

# --- change
KUBE_EDITOR='sed -i s/^\ \ a:/\ \ b:/' ok edited k edit configmap file
ok patched k patch configmap file -p '{"data": {"c": "1"}}'
ok patched k patch configmap file --type=merge -p '{"data": {"c": null}}'
ok patched k patch configmap file --type=json -p '[{"op": "remove", "path": "/data/b"}]'
ok patched k patch greeting hi --subresource=status --type=merge -p '{"status": {"seen": true}}'
ok replaced k replace -f map.yaml
ok replaced k replace --force -f map.yaml
ok labeled k label pod box a=b
ok labeled k label pods -l a=b c=d
ok annotated k annotate pod box 'note=é <b>'
ok scaled k scale deployment web --replicas=2
ok scaled k scale deployment web --current-replicas=2 --replicas=1
ok autoscaled k autoscale deployment web --max=1 --cpu=80%
ok paused k rollout pause deployment/web
ok updated k set image deployment/web hello=kybern/hello:2
ok updated k set env deployment/web A=1
ok updated k set resources deployment/web --limits=memory=64Mi
ok updated k set serviceaccount deployment/web robot
ok resumed k rollout resume deployment/web
ok 'successfully rolled out' k rollout status deployment/web $WAIT
ok '^2 ' k rollout history deployment/web
ok hello:1 k rollout history deployment/web --revision=1
ok 'rolled back' k rollout undo deployment/web
ok restarted k rollout restart deployment/web
ok 'successfully rolled out' k rollout status deployment/web $WAIT

# --- streams, over WebSocket and over SPDY
ok begun k logs box
ok 'Z begun' k logs -l run=box --timestamps --since=1h
ok '' k logs --follow job/once
ok crashed k logs crash --previous
head -c 300000 /dev/urandom >sent
forwarded() {
  "${KUBECTL:-kubectl}" --namespace="$NS" port-forward service/web :80 >port &
  until grep -q 127.0.0.1 port || ! kill -0 $!; do sleep 0.2; done
  curl --silent --max-time 30 "$(grep -o -m1 '127.0.0.1:[0-9]*' port)"
  kill $! && rm port
}
for sockets in true false; do
  export KUBECTL_REMOTE_COMMAND_WEBSOCKETS=$sockets KUBECTL_PORT_FORWARD_WEBSOCKETS=$sockets
  ok '^box' k exec box -- hostname
  ok '^300000' k exec -i box -- wc -c <sent
  check 3 'exit code 3' k exec box -- sh -c 'exit 3'
  ok '' k cp sent "box:/tmp/$sockets"
  ok '' k cp "box:/tmp/$sockets" "$sockets"
  ok '' cmp sent "$sockets"
  ok 'got typed' k run "read-$sockets" --rm -i --restart=Never --image=$BOX -- sh -c 'read -r a; echo got $a' <<<typed
  ok 'hello 1' forwarded
done
unset KUBECTL_REMOTE_COMMAND_WEBSOCKETS KUBECTL_PORT_FORWARD_WEBSOCKETS
ok '^web-' k exec deployment/web -- hostname
ok response:200 k logs deployment/web
ok created k run reader --image=$BOX --restart=Never --stdin --attach=false -- sh -c 'read -r a; echo got $a'
ok 'condition met' k wait --for=condition=Ready pod/reader $WAIT
ok 'got typed' k attach -i reader <<<typed
# A debug container has no stdinOnce, so the end of the input would detach before the output comes. This pipe stays open.
mkfifo keyboard
typing() { { echo go >&0; "$@"; } <>keyboard; }
ok 'sleep 3600' typing k debug box -i --image=$BOX --target=box --profile=general -- sh -c 'read -r a; ps'
ok '' k debug box --image=$BOX --copy-to=copy --profile=general -- true
ok '^etc' typing k debug "node/$NODE" -i --image=$BOX --profile=general -- sh -c 'read -r a; ls -1 /host'
ok "$NODE +[0-9]+m" k top node
ok 'box +[0-9]+m' k top pod

# --- identities
ROBOT=system:serviceaccount:$NS:robot
ok '^yes' k auth can-i list pods --as="$ROBOT"
refused '^no' k auth can-i delete pods --as="$ROBOT"
ok 'pods .*\[get list\]' k auth can-i --list --as="$ROBOT"
ok system:masters k auth whoami
ok reconciled k auth reconcile -f <(k create role reader --verb=watch --resource=pods --dry-run=client -o yaml)
k config view --flatten >own
ok set k --kubeconfig=own config set-credentials robot --token="$(k create token robot --duration=10m)"
ok "$ROBOT" k --kubeconfig=own --user=robot auth whoami
request=$(openssl req -new -newkey rsa:2048 -nodes -keyout key -subj /CN=ann 2>/dev/null | base64 -w0)
for verb in approve deny; do
  ok created k create -f - <<END
apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata: {name: $NS-$verb}
spec: {request: $request, signerName: kubernetes.io/kube-apiserver-client, usages: [client auth]}
END
  ok 'approved|denied' k certificate $verb "$NS-$verb"
done
ok 'condition met' k wait '--for=jsonpath={.status.certificate}' "csr/$NS-approve"
k get "csr/$NS-approve" -o 'jsonpath={.status.certificate}' | base64 -d >certificate
ok set k --kubeconfig=own config set-credentials ann --client-certificate=certificate --client-key=key
ok 'Username +ann' k --kubeconfig=own --user=ann auth whoami

# --- nodes and deletion
ok tainted k taint node "$NODE" a=b:PreferNoSchedule
ok untainted k taint node "$NODE" a-
ok cordoned k cordon "$NODE"
ok drained k drain "$NODE" --pod-selector=app=web $WAIT
ok uncordoned k uncordon "$NODE"
ok 'server dry run' k delete pod box --dry-run=server
ok deleted k delete pod box --wait=false
ok '' k wait --for=delete pod/box $WAIT
ok 'force deleted' k delete pod crash --force
ok deleted k delete pod copy --now
ok deleted k delete job once --cascade=orphan
ok once- k get pods
ok deleted k delete job now --cascade=background
ok deleted k delete deployment web --cascade=foreground
ok 'No resources' k get pods -l app=web
ok deleted k delete configmaps -l set
ok deleted k delete secrets --all
ok deleted k delete -f "$HERE/chart/crds"
ok deleted k delete "priorityclass/$NS" "csr/$NS-approve" "csr/$NS-deny"
finish
