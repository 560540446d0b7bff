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
    if: pods outside a Compose project that connect to its unpublished ports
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
    else: they create projects that every pod reaches, and refuse one whose variables this version has applied
    check: [compose]
  - id: imports-stop-for-unknown-classes
    if: a script that imports namespaces whose storage or Ingress classes the target lacks
    do: give it `--storage-class OLD=NEW` and `--ingress-class OLD=NEW`
    else: '[the import stops](../leaving.md#rules-of-a-namespaces-import), unless the export names that class as its default'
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
before-0.6:
  when: before-0.6
  notes:
  - id: hardened-pods-under-crun
    if: 'pods with `allowPrivilegeEscalation: false` or Compose''s `no-new-privileges`, on a machine with crun and
      AppArmor, such as Debian 13'
    do: after the upgrade, restart those whose processes signal each other, such as PostgreSQL and nginx
    else: they [cannot send signals](../install.md#less-cpu-time-with-crun) until their container next restarts
    check: [stacked-crun]
  - id: proxy-counts-as-a-pod
    if: a NetworkPolicy that admits `kube-system`, all namespaces or the pods' range, and is meant to keep out the Ingress
      proxy
    do: add a `podSelector` for the pods that it is meant for
    else: the proxies of all nodes [reach its pods](../networking.md#isolate-pods-block-or-allow-traffic-with-a-networkpolicy),
      not only that of their own node
    ask: [network-policies]
  - id: context-of-a-master-fails-over
    if: a script that checks one master by running a `kybern` command with that master's context
    do: use `kubectl get --raw /readyz` with that context
    else: another master [answers in its place](../api-address.md#when-a-master-is-down)
    ask: [several-nodes]
  - id: stopped-machine-is-fenced
    if: a `cloud_provider` whose program reports a machine as stopped while that may still run
    do: correct the program
    else: such a node is [fenced](../cloud.md#when-a-machine-dies) when it is lost, and its StatefulSets' pods run twice
    ask: [cloud-provider]
  - id: compose-run-applies-no-other-service
    if: a script that relies on `compose run` or `compose up SERVICE` to update the variables or sites of other running
      services
    do: add `kybern compose up -d`
    else: those services stay as they are
    ask: [compose]
  - id: compose-rollback-opens-nothing
    if: a script that relies on `--rollback` to publish a port or a site again, or to end maintenance
    do: apply the earlier file instead
    else: they [stay closed](../compose-networks.md#restrictions-stay-until-you-remove-them)
    ask: [compose]
  - id: compose-host-waits-for-its-service
    if: a script in which `compose up -d` gives a host to a service that takes minutes to become healthy
    do: allow for that time, and add `--wait-timeout` if it is more than 300 s
    else: the command [waits for that service](../compose-updates.md#updates-without-a-failed-request), and may fail
    ask: [compose]
  - id: compose-port-replaces-restricted-site
    if: a Compose file that is to lose a site with restrictions, and to publish a new port of the same service
    do: make the two changes one after the other
    else: the apply [stops](../compose-networks.md#restrictions-stay-until-you-remove-them)
    ask: [compose]
  - id: compose-name-prefers-healthy-containers
    if: replicas of a Compose service that become healthy only once others have reached them through the service's name
    do: 'give the service `deploy: {endpoint_mode: dnsrr}`'
    else: the name [leads to them](../compose-networks.md#names-and-addresses) only while no replica is healthy
    ask: [compose]
  - id: compose-variables-after-down
    if: a script that brings a project up after `down`, or copies it, without a variable that its services last had
    do: set that variable, be it to nothing
    else: the apply stops, as it does for a running service
    ask: [compose]
  - id: compose-exit-0-is-final
    if: 'a new Compose service without `restart`, one that comes back after `down`, or a changed server with `on-failure`
      or `"no"`, whose program exits with 0 in order to be restarted'
    do: 'give it `restart: unless-stopped`'
    else: it [stays down](../compose.md#servers-and-tasks)
    ask: [compose]
  - id: compose-older-client-repeats-a-task
    if: 'a computer that keeps an older `kybern`, and deploys a Compose project with a task that has no `restart`'
    do: 'upgrade that computer too, or give the task `restart: "no"`'
    else: its `up` runs the finished task again
    ask: [compose]
  - id: compose-new-volume-needs-the-edits
    if: a script that deletes a Compose service's volume and applies again, while changes to a folder that it mounts stay behind
    do: add `--mount PATH=follow` or `--mount PATH=data`
    else: the apply stops, because a database would be set up with its old scripts
    ask: [compose]
  - id: compose-dns-takes-effect
    if: 'a Compose service with `dns:` whose servers do not know all outside names that it needs'
    do: remove the key
    else: once the service changes, [only those servers](../compose-networks.md#names-and-addresses) are asked
    ask: [compose]
  - id: compose-checks-placement
    if: a script that deploys a Compose service before its server has joined, or while that is cordoned
    do: add `--force-conflicts`
    else: the apply [stops](../compose.md#choose-a-server-for-a-service)
    ask: [compose]
  - id: compose-names-other-folder
    if: a script that uses a Compose project from changing folders without git, and deletes its volumes or replaces most of
      its services; or that deploys it from unrelated repositories
    do: name the project with `-p`
    else: the command [stops](../compose.md#two-projects-with-one-name)
    ask: [compose]
  - id: compose-prints-no-kinds
    if: a script that reads lines such as `deployment/web created` from `kybern compose`
    do: add `--verbose` before the verb
    else: it gets `web created`
    ask: [compose]
  - id: restore-withholds-side-effects
    if: a script that restores a namespace which is in use, and expects the ports or Ingresses of a workload back that still runs or has a Service
    do: name those objects with `--only`
    else: they [stay away](../recovery.md#restore-one-namespace-or-one-object), with a warning
    ask: [backups]
  - id: import-refuses-side-effects
    if: a script that imports an export into a namespace where the same workloads run under other names
    do: import it into another namespace, or take the files that the message names out of the export
    else: the import [stops](../leaving.md#rules-of-a-namespaces-import) if it would open one of them, or write to its claim
    ask: [backups]
  - id: compose-images-of-another-architecture
    if: Compose images for another architecture than their nodes have, and no emulator there
    do: build them for the nodes
    else: the apply that brings such an image stops
    ask: [compose]
  - id: fs-group-reaches-existing-files
    if: a pod with `fsGroup` and a claim of a built-in class, which has millions of files, or files of another user than
      its `runAsUser` that no group may write to
    do: 'set `fsGroupChangePolicy: OnRootMismatch`, and name the user that owns the files in `runAsUser`'
    else: each new pod waits until the node has gone through the files, and has let the group write to those of others
    ask: [claims]
before-0.5:
  when: before-0.5
  notes:
  - id: compose-services-mount-files
    if: Compose services that mount files, configs or secrets
    do: before a service's next change, look for files that not everybody may read. `chown` each to the user that the
      program runs as, or `chmod a+rX` it
    else: the files [keep their modes and owners](../compose-data.md#modes-and-owners), as under Docker, so a program that
      is not root may be unable to read them. `kybern compose up --rollback` undoes the change
    check: [compose-files]
  - id: colleagues-ci-apply-same
    if: colleagues or a CI that apply the same Compose project with 0.4.0
    do: upgrade `kybern` there before you create or change a service
    else: it may refuse the project, and it drops passwords that were added to a site by hand
    ask: [compose]
  - id: compose-health-check-meant
    if: a Compose health check that is meant to close a published port
    do: let the program refuse clients itself
    else: the port reaches unhealthy containers while the service has no healthy one
    ask: [compose]
  - id: compose-down-volumes-of-dependents
    if: a script in which `compose down --volumes SERVICE` is meant to delete the volumes of dependent services too
    do: name those services as well
    else: their volumes stay
    ask: [compose]
  - id: compose-down-keeps-volume-guard
    if: a script that runs `kybern compose down`, and then gives a service another volume
    do: add `--leave-behind CLAIM` with the old claim
    else: the apply stops, because [the data would be left behind](../compose-data.md#edits-that-affect-data)
    ask: [compose, claims]
  - id: compose-commands-take-turns
    if: scripts that change one Compose project at the same time, such as a CI job for each service
    do: allow each of them more time
    else: their timeouts may expire, because [the commands take turns](../compose-updates.md#a-command-that-is-cut-off)
    ask: [compose]
  - id: compose-site-ready-with-port
    if: a Compose site without a health check, whose program opens its port only after minutes
    do: raise `--wait-timeout` before the service's next change
    else: the wait fails, because the site is [ready only once its port is open](../compose-updates.md#updates-without-a-failed-request)
    ask: [compose, ingresses]
  - id: ofelia-jobs-connect-server
    if: Ofelia jobs that connect to the server in their own container, such as `pg_dump` without a host
    do: give each the service's name as its host, and check that your dumps are not empty
    else: the apply stops, because [a task](../compose.md#scheduled-tasks) runs in a further container
    ask: [compose]
  - id: script-applies-compose-project
    if: a script that applies a Compose project, or copies files into it, after `move-out`
    do: apply with `--no-data`
    else: the command stops, because the cluster's data may be stale
    ask: [compose, '!before-0.4']
  - id: script-reads-unchanged-lines
    if: a script that looks for a service's line `unchanged` in the output of `kybern compose up`
    do: add `--verbose`
    else: more than five unchanged services share one line
    ask: [compose, '!before-0.4']
  - id: script-uses-service-anonymous
    if: a script that uses a service's anonymous volume with `kybern compose run`
    do: use `kybern compose exec`
    else: the command gets a new volume, so a dump of it has none of the service's data
    ask: [compose, claims, '!before-0.4']
  - id: script-removes-compose-site
    if: a script that removes a Compose site to which you have added a password, a limit or a certificate by hand
    do: let it delete the Ingress with kubectl first
    else: '`down` [keeps the Ingress](../compose-networks.md#passwords-and-certificates-added-by-hand), and an apply that
      would drop its restriction stops'
    ask: [compose, ingresses]
  - id: rollback-keeps-restrictions
    if: a script that uses `--rollback` to remove a site's password or limit
    do: let it apply a file without those labels
    else: the site [keeps its restrictions](../compose-networks.md#restrictions-stay-until-you-remove-them)
    ask: [compose, ingresses]
  - id: restricted-path-of-shared-host
    if: a path with a password, a login or an allow list, on a host that Ingresses of several namespaces share
    do: '[reserve the host](../ingress.md#reserved-hosts) for those namespaces'
    else: the path answers 403 if it loses to another namespace's older rule
    ask: [shared-hosts]
  - id: copy-asks-its-own-login
    if: a script that restores or imports a namespace under another name, and expects the copy to use the original's login
    do: let it set `auth-url` and `auth-secret` on the copy's Ingresses afterwards
    else: they name the copy's own Service and Secret
    ask: [ingresses, '!before-0.3']
  - id: script-relies-atomic-failure
    if: 'a script that relies on `--atomic` or `failure_action: rollback` for a service with a database in `depends_on`'
    do: let it run `kybern compose up --rollback` after a failure, if your migrations allow that
    else: '[nothing is rolled back by itself](../compose-updates.md#roll-back), because the new image may have migrated the data'
    ask: [compose, claims, '!before-0.4']
  - id: compose-service-order-start
    if: 'a Compose service with `order: start-first` whose data cannot have two writers'
    do: remove the order before the service's next change
    else: '[both containers write to its volumes](../compose-updates.md#updates-without-a-failed-request) during an update'
    ask: [compose, claims]
  - id: script-answers-every-failed
    if: a script that answers every failed `up` with `--rollback --with-data`
    do: let it do so only if it has deployed a new image
    else: after a failed edit, it [returns to before the last image](../compose-updates.md#roll-back-with-the-data), however
      long ago that was
    ask: [compose, claims, '!before-0.4']
  - id: script-imports-namespace-into
    if: a script that imports a namespace into one that exists
    do: add `--role-bindings`, and first give the namespace a Pod Security level if it must not get the exported one
    else: in a namespace that is in use, people [do not get their roles](../leaving.md#rules-of-a-namespaces-import)
    ask: ['!before-0.4']
  - id: script-starts-namespace-again
    if: a script that starts a namespace again after `namespace export --stop`
    do: let it run all the commands that the export prints
    else: Jobs and DaemonSets that write to claims stay stopped
    ask: [claims, '!before-0.4']
  - id: script-restores-imports-global
    if: a script that restores or imports a global Compose service into a namespace of another name
    do: copy its folder in `/var/lib/kybern-compose` on each node
    else: its [per-node volumes](../compose-data.md#global-services) start empty
    ask: [compose, '!before-0.4']
  - id: sites-server-ipv6-address
    if: sites whose server has an IPv6 address
    do: after the upgrade, run `kybern config set ingress_ipv6=true`
    else: they do not answer on [IPv6](../ingress.md#ipv6), unless pods have an IPv6 range
    ask: [ingresses]
  - id: container-more-about-000
    if: 'a container with more than about 3,000 processes and threads for each GiB of its machine, even with `pids_limit:
      -1`'
    do: give it a positive `pids_limit`, or raise the kernel's limits
    else: after its next restart, it [cannot start more](../resources.md#what-pods-share-with-the-host)
    ask: []
  - id: images-several-gigabytes
    if: images of several gigabytes
    do: allow more time for each one's next start
    else: the node [reads it once](../images.md#damaged-images) before that start, which may outlast a script's timeout
    ask: []
  - id: script-reads-sizes-mb
    if: a script that reads sizes such as `2.1 MB` from a table
    do: let it use `-o json`
    else: it finds `2 MiB` there
    ask: []
  - id: claims-status-reports-claimfilling
    if: claims for which `kybern status` reports `ClaimFilling`
    do: enlarge them
    else: on a disk that is low on space, [their pods are stopped](../storage.md#a-claim-that-exceeds-its-size) before another
      namespace's trash is purged
    ask: [claims]
  - id: pod-claim-event-backupsucceeded
    if: a pod whose claim's event `BackupSucceeded` names a pause of more than 3 s
    do: 'give it the annotation `backup.kybern.io/timeout: 10s`, or in Compose `x-kybern.backup.timeout`'
    else: its pause ends after 4 s, and its backups may be [marked as not consistent](../backup.md#back-up-a-database-consistency)
    ask: [claims, '!before-0.4']
before-0.4:
  when: before-0.4
  notes:
  - id: node-also-docker-swarm
    if: a node that is also in a Docker Swarm
    do: take `live-restore` out of its `/etc/docker/daemon.json`
    else: Docker does not start after the next reboot. Earlier installers added that setting
    check: [swarm-live-restore]
  - id: pods-resourceclaims-run-because
    if: pods with `resourceClaims` that run, because they name their node
    do: take `resourceClaims` out of their manifests; they have never had the devices
    else: they do not start again after their node's next reboot
    check: [placed-device-claims]
  - id: script-starts-over-emptied
    if: a script that starts over at an emptied destination with `kybern backup volume run --init`
    do: let it run `kybern backup take-over` before that
    else: it fails, because `--init` replaces only one namespace's repository
    ask: [backups]
  - id: script-imports-one-entry
    if: a script that imports one entry of the trash into its own claim and then uses the entry again
    do: import it into the other claims first
    else: the later import fails, because an undelete takes the files out of the trash. A purge still succeeds
    ask: [claims, '!before-0.3']
  - id: script-runs-delete-volumes
    if: a script that runs `kybern delete --volumes` and applies again, on a computer whose Docker has the project's volumes
    do: add `--no-data` to start empty, or `--copy-again CLAIM`
    else: the apply stops, because [that data was copied before](../compose-data.md#starting-afresh)
    ask: [compose]
  - id: script-gives-compose-service
    if: a script that gives a Compose service another volume at each apply
    do: add `--leave-behind CLAIM` with the old claim
    else: the apply stops, because [the data would be left behind](../compose-data.md#edits-that-affect-data)
    ask: [compose]
  - id: script-applies-new-compose
    if: a script that applies new Compose projects with an external volume of another project, or a volume whose `type`
      or `device` nodes cannot mount
    do: 'add `--copy-again CLAIM` for the first, and `x-kybern: {class: local}` for the second'
    else: the apply stops instead of starting the service on [a separate copy](../compose-data.md#volumes-that-projects-share)
      or [an empty claim](../compose-data.md#shares-and-drivers)
    ask: [compose]
  - id: script-applies-new-compose-projects
    if: a script that applies new Compose projects from a fresh clone, with a writable folder in which git ignores files
    do: mount the folder with `:ro` if no service writes to it
    else: it becomes [a claim](../compose-data.md#changes-to-a-writable-folder), as it does in a used checkout, instead of
      a read-only copy
    ask: [compose]
  - id: script-applies-new-compose-projects-ofelia
    if: a script that applies new Compose projects with Ofelia's labels, and CronJobs of your own for those jobs
    do: remove the labels, or your CronJobs
    else: the labels become [scheduled tasks](../compose.md#scheduled-tasks), so each job runs twice. A job that
      cannot be converted stops the apply
    ask: [compose]
  - id: colleagues-ci-apply-same-compose
    if: colleagues or a CI that apply the same Compose project
    do: upgrade `kybern` there before you change a service or rename a volume
    else: 0.3.0 stops, because it cannot read the project's record. Do not delete the record, although it says so. 0.2.0
      converts the services back, and starts one with a renamed volume on a new claim
    ask: [compose]
  - id: script-removes-user-who
    if: a script that removes a user who has added other users, such as a CI job
    do: add `--keep NAME` for each, or renew them afterwards
    else: the kubeconfigs that this user wrote after the upgrade [are revoked too](../access.md#what-a-user-has-made)
    ask: ['!before-0.3']
  - id: script-removes-kubernetes-admin
    if: a script that removes `kubernetes-admin`, and then uses an earlier join token
    do: create the token after the removal
    else: the machine is refused, because [join tokens are revoked with the shared key](../access.md#revoked-certificates)
    ask: ['!before-0.3']
  - id: script-removes-drains-node
    if: a script that removes or drains a node while replacement pods cannot become ready
    do: repair the workload first, or run `kubectl drain` before it
    else: the command fails after five minutes, because it [keeps a replica serving](../reboots.md#the-drain)
    ask: [several-nodes]
  - id: ci-job-runs-cluster
    if: a CI job that runs `kybern cluster up` with a new kubeconfig
    do: remove the users of its earlier runs, which `kybern user list` shows. If it reads `token` from that file, give
      it [a user of its own](../images.md#deploy-automatically-from-git-with-a-cicd-pipeline)
    else: those users stay administrators. The file has [the shared key](../access.md#your-computers-user), and no token
    ask: ['!before-0.3']
  - id: published-ports-nodes-private
    if: published ports on nodes with a private and a public address
    do: to [open them to the internet](../networking.md#public-addresses) after the upgrade, run `kybern config set public_addresses=auto`
    else: they answer only at the private addresses
    check: [private-ports, '!public-addresses']
  - id: tenant-script-imports-files
    if: a tenant's script that imports files under a storage quota
    do: give it a `--size` that holds the files
    else: the import fails
    ask: [quotas]
  - id: script-runs-backup-run
    if: a script that runs `kybern backup run` during an import
    do: let it run after the import
    else: it [gives up on that namespace](../backup.md#follow-and-cancel-long-work) after a minute, and fails
    ask: [backups]
  - id: pushed-images-tag-each
    if: pushed images with a tag for each build
    do: after the upgrade, run `kybern config set image_keep_last=10`
    else: '[old builds](../images.md#old-builds) stay for ever, and `kybern status` reports `ImageRetentionOff`'
    check: [tagged-builds, '!image-retention']
  - id: pod-claims-different-backup
    if: a pod whose claims have different backup schedules
    do: set the schedule `never` on a claim that must stay out
    else: all its claims are backed up whenever one is due
    check: [backups, mixed-schedules]
  - id: script-older-client-backs
    if: a script or an older client that backs up a pod's claims one after the other
    do: name them in one `kybern backup volume run` of this version, or raise `volume_backup.keep_last`
    else: each request backs up all of the pod's claims, so one run takes several places of `keep_last`
    ask: [backups, several-claims]
  - id: compose-service-backup-pause
    if: 'a Compose service with `x-kybern.backup.pause: false`'
    do: nothing
    else: the next apply restarts its pod, which gets the annotation that refuses the pause
    ask: [compose, backups]
  - id: script-restores-namespace-use
    if: a script that restores a namespace that is in use, to get its RoleBindings back
    do: add `--role-bindings`
    else: they are named, and not restored
    ask: [backups]
  - id: users-who-restore-backups
    if: users who restore the backups of a namespace that was deleted and created again
    do: give it [the earlier UID](../backup.md#a-new-namespace-of-the-same-name)
    else: only administrators can restore the backups that 0.4.0 has made before the deletion
    ask: [backups]
  - id: script-writes-cluster-file
    if: a script that writes the cluster file anew, and settings that you change with `kybern config set`
    do: take those settings out of the file
    else: the file's values [win](../cluster.md#an-outdated-cluster-file), as in 0.2.0
    ask: ['!before-0.3']
  - id: script-reads-deletes-cluster
    if: a script that reads or deletes the cluster file's lines `id` and `revision`
    do: let it use the comment `# kybern-record:`
    else: it finds no such lines once the file has been written again
    ask: ['!before-0.3']
before-0.3:
  when: before-0.3
  notes:
  - id: nodes-cgroup-v2-pods
    if: nodes with cgroup v2 whose pods fit only with swap
    do: add memory, or move some pods
    else: pods run out of memory, because they [get no swap](../resources.md#keeping-memory-for-the-host), even without a
      memory limit
    check: [swap]
  - id: replicated-volumes-linux-12
    if: replicated volumes on Linux 6.12 (Debian 13) or later
    do: '[remount them](#remount-replicated-volumes) first'
    else: a volume can hang until its node is upgraded. The upgrade does not wait for a hung volume
    check: [replicated, linux-6.12]
  - id: replicated-volumes
    if: replicated volumes
    do: make sure that their nodes have the package `dmsetup`, which the installer adds
    else: Kybern treats those nodes as having no DRBD
    check: [replicated, no-dmsetup]
  - id: data-must-be-erased
    if: data that must be erased as soon as its claim is deleted
    do: run `kybern config set volume_trash_ttl=0` after the upgrade
    else: its files stay in [the trash](../storage.md#the-trash) for three days
    ask: [claims]
  - id: script-reads-client-certificate
    if: a script that reads `client-certificate-data` from your kubeconfig
    do: read `token` instead
    else: it fails, because `kybern cluster up` writes a [token](../access.md#your-computers-user)
    ask: []
  - id: script-runs-apply-compose
    if: a script that runs `kybern apply --compose`
    do: read [Compose projects](#compose-projects)
    else: the next apply replaces pods and runs Jobs again, or stops to protect data
    check: [compose]
  - id: host-firewall-admits-only
    if: a host firewall that admits only your own network to the Ingresses
    do: add a [rule that names ports 80 and 443](../firewall.md#which-ports-the-hosts-firewall-covers)
    else: the Ingresses get the critical finding `IngressPortClosed`, which their tenants see too
    check: [ingresses, firewall]
  - id: proxy-machine-etc-environment
    if: a proxy in a machine's `/etc/environment`
    do: add the names of internal servers, such as your S3 server or registry mirror, to `no_proxy`
    else: the daemons [use that proxy](../install.md#http-proxies) to reach them
    check: [proxy]
  - id: reboot-window
    if: a reboot window
    do: expect a reboot after each kernel update
    else: 'machines reboot unexpectedly: a new kernel counts, even without `/run/reboot-required`'
    check: [reboot-window]
before-late-0.2:
  when: before-late-0.2
  notes:
  - id: rolebinding-cluster-admin-another
    if: a RoleBinding to `cluster-admin`, or to another role that may write `namespaces` or `*`
    do: bind `admin` instead
    else: as in Kubernetes, its subjects can [change and delete that Namespace](../security.md#who-may-do-what), and so lift
      its Pod Security level
    check: [namespace-writers]
  - id: role-resourcenames-users-call
    if: a role with `resourceNames` whose users call `deletecollection` with a field selector
    do: delete by name
    else: they get 403, as in Kubernetes
    check: [named-deletecollection]
  - id: nat-between-nodes-between
    if: NAT between nodes, or between a node and the masters
    do: allow UDP 51820 between the nodes
    else: 'their pods lose each other: [across NAT](../firewall.md#join-machines-in-different-networks-at-home-and-behind-nat) only WireGuard is used'
    ask: [several-nodes]
  - id: nodes-public-addresses
    if: nodes with public addresses
    do: allow UDP 51820 between the nodes, or set `pod_transport=vxlan` to allow clear text
    else: their pods' traffic stays in clear text, with a finding, and stops at the next reboot
    check: [several-nodes, public-nodes]
  - id: shared-authentication-server-networkpolicy
    if: a shared authentication server with a NetworkPolicy, or a namespace that denies egress
    do: '[allow the namespaces that use `auth-url`](../login.md#where-the-proxy-connects) to reach it'
    else: their Ingresses answer 403 or 500
    check: [auth-url, network-policies]
  - id: auth-url-pod-address
    if: an `auth-url` at a pod's address, or at a port of a node or master
    do: put a Service in front of it
    else: their Ingresses answer 403 or 500
    ask: [auth-url]
  - id: auth-url-leads-through
    if: an `auth-url` that leads through the proxy to an Ingress with an allow list
    do: add the pod range to that list
    else: their Ingresses answer 403 or 500
    ask: [auth-url]
  - id: clients-send-headers-their
    if: clients that send headers with `_` or `.` in their names, or paths with `..` or over 8 KiB
    do: change them
    else: the headers are dropped, and the paths get 400
    ask: [ingresses]
  - id: host-automatic-certificate-namespace
    if: a host with an automatic certificate, for which a namespace that came later brings its own
    do: '[reserve the host](../ingress.md#who-owns-a-host) for both'
    else: the later certificate is refused
    check: [shared-hosts]
  - id: volume-backups-machines-without
    if: volume backups on machines without internet access
    do: install from the offline bundle, or put restic 0.17 or later into `/opt/kybern/bin`
    else: backups, restores and moves fail
    ask: [backups]
  - id: volume-backups-directory
    if: volume backups to a directory
    do: '[mount it on the masters too](#add-the-cluster-itself-to-its-backups)'
    else: backups fail until the nodes are upgraded, and then cover only the volumes
    check: [backups-to-directory]
  - id: two-clusters-one-backup
    if: two clusters with one backup destination
    do: give each its own
    else: the first that is upgraded owns it, and the other's backups fail
    ask: [backups]
  - id: pods-together-use-more
    if: pods that together use more memory than a node has allocatable
    do: lower `reserved`, or move some
    else: they keep what they have, but cannot grow
    ask: []
  - id: firewall-between-nodes-drops
    if: a firewall between nodes that drops ICMP errors
    do: let them through, or annotate the node with `kybern.io/isolated=true`
    else: nodes report that their pods do not reach each other
    ask: [several-nodes]
  - id: volume-backups-kernel-older
    if: volume backups on a kernel older than 5.10
    do: upgrade the kernel
    else: backups, restores and moves fail
    check: [backups, before-linux-5.10]
  - id: alerts-age-node-lease
    if: alerts on the age of a node's Lease or of the Lease `kybern-controllers`
    do: alert on the Node's `Ready` condition, and on `kybern status`
    else: 'they fire: these Leases are rewritten only about every two minutes'
    ask: []
  - id: script-deletes-node-expects
    if: a script that deletes a Node and expects it back
    do: restart `kybern-node` too
    else: the Node stays deleted
    ask: []
  - id: thousands-nodes
    if: thousands of nodes
    do: upgrade the agents soon after the masters
    else: the old agents send a heartbeat over gRPC every 2 s, whatever the cluster's size
    check: [thousand-nodes]
  - id: number-host-file-beyond
    if: a number in a host's file that is beyond its [bounds](configuration.md)
    do: correct it
    else: the daemon does not start, and names the field
    ask: []
afterwards-0.3:
  when: before-0.3
  notes:
  - id: people-ci-jobs-copies
    if: people or CI jobs have copies of the administrator's certificate
    do: Give each a user, and [revoke the shared key](../access.md#revoke-the-shared-key). It works until you do
    ask: []
  - id: earlier-version-restored-this
    if: an earlier version has restored this cluster from a backup
    do: Run `sudo kybern certs renew` on the masters before the next `kybern cluster up`, so that the command can tell
      them from the original's machines
    ask: [backups]
  - id: run-cluster-up-drill
    if: you have run `kybern cluster up` for a [drill](../recovery.md#a-drill), which is a trial restore
    do: Check which cluster your kubeconfig's context leads to. A restored cluster gets a context of its own
    ask: [backups]
  - id: restored-namespace-still-existed
    if: you have restored a namespace that still existed, such as `default`
    do: Check its Pod Security labels, which earlier versions did not restore
    ask: [backups]
  - id: probe-password-arguments-query
    if: a probe with a password in its arguments or query has failed while alerts were on
    do: Change the password, because the alerts' receivers got it. In 0.3.0, only `kybern why` shows the arguments
    ask: [alerts]
  - id: status-reports-volumedirectoryleft
    if: '`kybern status` reports `VolumeDirectoryLeft`'
    do: Delete, rename or [import](../moving-data.md#import-files-into-a-volume) the directory. The policy `Retain` or a fenced node may have
      left it before the upgrade
    check: [never]
  - id: nodes-images-were-already
    if: nodes have images that were already unused before the upgrade
    do: Remove them yourself. A node removes only images that it has pulled or run
    ask: []
  - id: ingress-wildcard-host-reported
    if: an Ingress with a wildcard host is reported as `CertificateNotIssued`
    do: 'Set up [DNS-01](../https.md#get-a-certificate-for-a-wildcard-or-an-internal-site-dns-challenge). If the Ingress is meant for HTTP only, annotate it with `kybern.io/acme: "false"`'
    check: [wildcard-hosts]
  - id: run-earlier-make-up
    if: you have run an earlier `make up` or `make test` on your computer
    do: Disable the services that it left enabled. Look for docker, containerd, etcd, haproxy, named, postgresql, prometheus
      and ssh in `systemctl list-unit-files --state=enabled`
    check: [never]
before-0.2:
  when: before-0.2
  notes:
  - id: volumes-separate-disks
    if: volumes on separate disks
    do: mount them all
    else: the pod [waits for its data](../storage.md#when-the-data-is-missing) at its next start
    ask: [claims]
  - id: pod-forwards-packets-without
    if: a pod that forwards packets without masquerading, such as a VPN gateway
    do: annotate its namespace with [`kybern.io/allowed-source-ranges`](../networking.md#source-addresses)
    else: it can send only from its own address
    ask: []
  - id: namespaces-share-ingress-host
    if: namespaces that share an Ingress host, where one namespace's rule lies under another's (`/api` under `/`, a host
      under a wildcard)
    do: annotate both with [`kybern.io/reserved-hosts`](../ingress.md#who-owns-a-host)
    else: the newer rule is not served
    check: [shared-hosts]
  - id: ingresses-without-class-but
    if: Ingresses without a class, but no proxy or controller that serves them
    do: delete those that must not be reachable
    else: nodes [start the proxy](../ingress.md#which-nodes-run-the-proxy) on ports 80 and 443, and serve them
    ask: [ingresses]
  - id: ingresses-snippet-middleware-unsupported
    if: Ingresses with [snippet, middleware or unsupported authentication annotations](../ingress.md#annotations-of-other-controllers)
    do: move that check into the application, and remove them
    else: they answer 403
    ask: [ingresses]
  - id: httproutes-unsupported-filters
    if: HTTPRoutes with unsupported filters
    do: remove the filters
    else: they answer 500
    ask: []
  - id: services-host-ports-reserved
    if: Services or host ports on [reserved addresses and ports](../networking.md#reserved-addresses-and-ports), such as
      22 or UDP 51820
    do: move them, or plan to change `reserved_ports` or `wireguard_port`
    else: they lose these and get a `NetworkRulesRefused` event
    ask: []
