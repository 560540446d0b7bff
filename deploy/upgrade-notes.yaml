# The notes that `kybern cluster upgrade` checks. `make docs` writes them into docs/reference/upgrade-to-latest.md.
#
# All conditions of a note must hold, and so must the `when` of its table; `!` negates one. Those in `check` show that
# the note applies. Those in `ask` only show that it may, as for a note about the user's scripts.
# Never change an `id`: a machine whose copy of this file has it counts as having the change already.
before-0.7:
  when: before-0.7
  notes:
  - id: sites-with-tls-redirect
    if: clients that use plain HTTP for an Ingress with a certificate and follow no redirect, or a load balancer that ends TLS and sends no `X-Forwarded-Proto`
    do: run `kubectl -n NAMESPACE annotate ingress NAME nginx.ingress.kubernetes.io/ssl-redirect=false`
    else: they are [redirected to HTTPS](../https.md#redirect-http-to-https)
    check: [plain-http-with-tls, '!redirect-everywhere']
  - id: sites-with-acme-redirect
    if: such clients of an Ingress that has an automatic certificate
    do: run `kubectl -n NAMESPACE annotate ingress NAME nginx.ingress.kubernetes.io/ssl-redirect=false`
    else: they are [redirected to HTTPS](../https.md#redirect-http-to-https)
    check: [acme, plain-http-with-acme, '!redirect-everywhere']
  - id: nginx-rate-limits-apply
    if: an Ingress whose `limit-rps`, `limit-rpm` or `limit-connections` is too low, which has had no effect so far
    do: raise the value, or keep them all off with `kubectl annotate ingressclass kybern kybern.io/nginx-rate-limits=false`
    else: clients beyond the [limit](../ingress.md#rate-limits-limit-each-client) get 429
    check: [ignored-rate-limits]
  - id: source-ranges-cover-node-ports
    if: clients outside a Service's `loadBalancerSourceRanges` that use its node ports or `externalIPs`
    do: 'add their range: `kubectl -n NAMESPACE patch service NAME --type=json -p ''[{"op":"add","path":"/spec/loadBalancerSourceRanges/-","value":"RANGE"}]''`'
    else: they [get no answer](../networking.md#expose-a-tcp-or-udp-port-to-the-outside-with-a-load-balancer)
    check: [ranges-with-second-way]
  - id: firewall-rules-cover-published-ports
    if: a published port that a rule of its host's firewall closes, or opens only to some clients
    do: to keep it open to all, remove that rule and run `sudo ufw allow PORT/tcp` there, or the same for your firewall
    else: the [rule applies](../firewall.md#published-ports). A port that no rule names stays open until one does, and new ports need a rule
    check: [port-in-a-rule]
  - id: programs-keep-their-ports
    if: a published port on which a program of the host listens too
    do: stop that program, which `sudo ss -tulpn 'sport = PORT'` names
    else: the [program gets the clients](../firewall.md#published-ports) on that node
    check: [port-of-a-program]
  - id: pods-lose-the-metadata-service
    if: pods outside `kube-system` that use their machine's cloud role, or anything else over TCP in 169.254.0.0/16
    do: run `kubectl label --overwrite namespace NAME pod-security.kubernetes.io/enforce=privileged`
    else: their [connections are refused](../networking.md#the-clouds-metadata-service)
    ask: []
  - id: sandboxes-lose-their-node
    if: 'a Compose service with only `internal` networks or `network_mode: none` that connects to its node'
    do: give it a network that is not `internal`, and run `kybern compose up -d`
    else: it reaches only the cluster DNS there, and with `none` nothing
    check: [compose-sandboxes]
  - id: private-networks-take-wireguard
    if: applications or host services that admit other nodes or their pods by address, or traffic between nodes that needs the link's full speed
    do: run `kybern config set pod_transport=direct`, or `vxlan` if the nodes share no link or their network checks source addresses
    else: they [take WireGuard](../firewall.md#encrypt-traffic-between-nodes-with-wireguard). Pods then see another node as the first address of
      its pod range, and hosts see another node's pods as that node
    check: [auto-transport, private-wireguard-nodes]
  - id: compose-projects-are-apart
    if: pods outside a Compose project that connect to it by a name or a cluster IP
    do: run `kubectl label namespace CLIENT reaches.kybern.io/PROJECT=true`, with the namespaces of both
    else: '[they are kept out](../compose-networks.md#isolation), as under Docker'
    check: [compose-outside-users]
  - id: compose-projects-keep-scrapers-out
    if: a scraper or an Ingress controller of your own that connects to a Compose project
    do: run `kubectl label namespace CLIENT reaches.kybern.io/PROJECT=true`, with the namespaces of both
    else: '[it is kept out](../compose-networks.md#isolation)'
    check: [compose-unnamed-users]
  - id: compose-ports-lose-node-ports
    if: clients or a balancer that use the node port which a published port of Compose had beside it
    do: 'run `echo ''{"apiVersion":"v1","kind":"Service","metadata":{"name":"NAME"},"spec":{"allocateLoadBalancerNodePorts":true}}''
      | kubectl apply --server-side -n NAMESPACE -f -`'
    else: only [the published port](../compose-networks.md#published-ports) answers
    check: [compose-node-ports, '!cloud-provider']
  - id: compose-variables-are-hidden
    if: users with the role `view`, and Compose services with passwords in variables, commands or health checks
    do: run `kybern compose down` and `kybern compose up -d`, which also deletes the earlier templates of their pods
    else: a service's values stay readable until it changes and its rollout history has moved on. New pods
      [hide them](../compose.md#secret-variables)
    ask: [compose]
  - id: compose-needs-this-command
    if: computers or CI jobs that apply Compose projects
    do: upgrade `kybern` there too. The next `up` then salts the hashes of the sites' passwords
    else: they refuse a project whose variables this version has applied
    check: [compose]
  - id: compose-tasks-run-once
    if: a Compose service without `restart` that has no port and no health check, and must come back after a crash
    do: 'give it `restart: unless-stopped`'
    else: from its next change on, it [stays down](../compose.md#servers-and-tasks), as under Docker
    ask: [compose]
  - id: compose-tasks-run-at-each-up
    if: a Compose task that must not run twice, such as an import
    do: 'give it `profiles: [once]`, and take it out of `depends_on`'
    else: '[each `up` runs it](../compose.md#up), as under Docker: at once if a service waits for it, and else from its next change on'
    ask: [compose]
  - id: compose-rollbacks-name-their-data
    if: a script that types `kybern compose up --rollback --with-data`, or that counts on a rollback to undo a rollback, or to change sites, ports, numbers or the set of services
    do: add `--to N` with a number from `kybern compose history`, and apply the earlier file for the rest. After `stop` or `down`, start the services first
    else: '`--with-data` only lists the choices, and [a rollback](../compose-updates.md#roll-back) changes only the containers of services that run'
    ask: [compose]
  - id: compose-restarts-keep-files
    if: a Compose service that needs the image's files at each start, as because of a stale pid file, or a role of your own that runs `kybern compose restart`
    do: give the service a `tmpfs` there, as under Docker, and let the role `patch` pods
    else: a container [keeps its files](../compose.md) when it restarts, and `restart` is refused for that role
    ask: [compose]
  - id: imports-stop-for-unknown-classes
    if: a script that imports namespaces whose storage or Ingress classes the target lacks
    do: give it `--storage-class OLD=NEW` and `--ingress-class OLD=NEW`
    else: '[the import stops](../leaving.md#rules-of-a-namespaces-import), unless the export names that class as its default'
    ask: []
  - id: scheduler-plugins-are-obeyed
    if: a scheduler plugin of your own in `master.yaml`
    do: compare its methods with [the manual's](../placement.md#write-a-scheduler-plugin)
    else: one that was ignored, as for a missing `explain`, takes effect, and one with no hook or the wrong parameters stops its master
    ask: []
  - id: secrets-are-encrypted
    if: your own snapshots or copies of the store, an external etcd, or a program that reads Secrets with etcdctl
    do: keep the [key](../recovery.md#the-keys-on-your-computer) that the upgrade saves, and read Secrets through the API. To keep plain
      text, first [name a file](on-a-server.md#encrypt-secrets-with-several-masters) that has `identity` at the top as `encryption` in each `master.yaml`
    else: the masters encrypt the Secrets, also in their scheduled snapshots, and these cannot be restored without the key
    ask: []
  - id: encryption-enable-is-removed
    if: scripts that run the subcommand `enable` of `kybern encryption`, or expect keys that are named `key1` and `key2`
    do: delete that command, and take the names from `kybern encryption status`
    else: they fail
    ask: []
  - id: kubeconfig-variable-wins
    if: scripts that run `kybern status`, `token`, `dashboard` or `store snapshot save` on a machine of the cluster, while `KUBECONFIG` names
      another credential than that master's own
    do: put `KUBECONFIG=` before the command
    else: they act as that user, and `kybern status` lists no daemons
    ask: []
  - id: tenants-get-baseline
    if: applications that need the node's files, ports or privileges, or publish on 127.0.0.1, in a namespace in which somebody
      has a role that starts pods
    do: run `kubectl label namespace NAME pod-security.kubernetes.io/enforce=privileged`
    else: the namespace gets [the level `baseline`](../security.md#what-a-pod-may-do). Its pods keep running, but such pods
      are not replaced, and its ports on 127.0.0.1 close
    check: [tenants-without-level]
  - id: edit-everywhere-is-refused
    if: a script that gives a user `edit` or `admin` in all namespaces, or in `kube-system`
    do: name the namespaces, or give `cluster-admin`, which that amounts to
    else: '`kybern user` refuses. Existing users keep their roles'
    ask: []
  - id: builds-belong-to-their-namespace
    if: a user who deploys an image `localhost/NAMESPACE/...` into another namespace, and may not create pods in the first
    do: push the image under a name without `localhost/`
    else: the workload [is refused](../images.md#who-may-push) once its image changes
    ask: [compose, editors]
  - id: copies-spare-their-original
    if: a script that restores or imports a namespace under another name in order to replace the original
    do: delete the original first
    else: the copy [gets none of its hosts and ports](../leaving.md#a-copy-under-another-name), and its CronJobs are suspended
    ask: []
  - id: restore-asks-about-torn-backups
    if: a script that restores the newest backup, although that may not be consistent
    do: name the backup with `--backup`
    else: the restore stops if an older one is consistent
    ask: [backups]
  - id: trusted-networks-are-listed
    if: machines outside the cluster that reach pods or cluster IPs by a route to a node, or use a node as their router
    do: name their networks, as in `kybern config set trusted_networks=192.168.1.0/24`
    else: nodes [drop their packets](../networking.md#trusted-networks)
    check: [new-trusted_networks]
  - id: backups-pause-pods
    if: a pod that must never be paused, such as a member of a clustered database that fails over within 5 s
    do: 'give it the annotation `backup.kybern.io/pause: "false"`, or run `kybern config set volume_backup_pause=never`'
    else: a backup [pauses it](../backup.md#back-up-a-database-consistency) for up to 4 s if it writes meanwhile
    check: [new-volume_backup_pause, backups, claims]
  - id: tokens-last-a-year
    if: a script that requests tokens for more than a year
    do: run `kybern config set max_token_ttl=0`
    else: new tokens last for a year. Those that exist stay valid
    check: [new-max_token_ttl]
  - id: tenants-stay-off-tainted-nodes
    if: tenants who restore or import volumes onto tainted nodes before they create the pods
    do: run `kybern config set tenant_placement=lenient`
    else: they must [create the pod first](../backup.md#requests-of-tenants)
    check: [new-tenant_placement, editors, tainted-nodes]
  - id: pods-get-a-seccomp-filter
    if: pods on containerd or CRI-O that make system calls which Docker's filter forbids, and name no seccomp profile
    do: run `kybern config set pod_confinement=runtime`
    else: their next containers get [the runtime's default filter](../install.md#containerd-and-other-runtimes)
    check: [new-pod_confinement, cri-nodes]
