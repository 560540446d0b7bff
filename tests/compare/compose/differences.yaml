# Every known difference from Compose. `python -m tests.compare.compose.known` writes the manual's table from it.
#
#   subject, compose, kybern: the columns of that table
#   line:     a regular expression for the lines that it explains: `STEP.SERVICE.FACT: KYBERN != COMPOSE`
#   service, project: it holds only if this expression is found in the JSON of that service, or of the whole file
#   peer:     the same for the service that is to be reached
#   endless:  the service is restarted for ever
#   diverges: the service now has other runs on the two sides, which explains what depends on them (verdict.py)

- subject: No `restart:` for a [server](../compose.md#servers-and-tasks)
  compose: A container that exits stays down.
  kybern: It is restarted until it exits with 0.
  line: '^crash\.\w+\.starts: 1 != 0'
  service: '^(?!.*"restart(": "|_policy))'
  diverges: true

- subject: '`restart: "no"` or `on-failure` for services that [share a network](../compose.md#sharing-a-network)'
  compose: As written.
  kybern: They are restarted after every exit. The apply says so.
  line: '^((up|return)\.\w+\.starts: ([2-9] != 1|[3-9] != 2)|crash\.\w+\.starts: 1 != 0)'
  service: 'EXIT|"restart": "no"'
  project: '"network_mode": "service:'
  diverges: true
  endless: true

- subject: A changed dependency of `run`
  compose: It is replaced.
  kybern: If it runs, it stays as it is. The command says so.
  line: '^run\.db\.(new: 0 != 1|editions\b.*: .*\d.* != .*\d)'
  diverges: true

- subject: '`oom_score_adj`'
  compose: As written, or the engine's own.
  kybern: It follows from the memory that the service reserves.
  line: 'sees\.oom-score:'

- subject: '`mac_address`'
  compose: As written.
  kybern: It follows from the pod's address. The apply says so.
  line: 'sees\.mac: "" !='

- subject: Files outside of volumes once a service has stopped or finished
  compose: They stay until the container is recreated.
  kybern: Such a service is on no server, so it begins again with the image's files, and `cp` reaches only its volumes. `stop` says so.
  line: '^(?!crash\.|restart\.).*sees\.seeded\.runs:'
  service: '^(?!.*/seeded)'

- subject: The tries of a [task](../compose.md#servers-and-tasks) with `on-failure:N`
  compose: They share one container, and `post_start` runs once.
  kybern: Each is a new container, so that the last one's log stays. It begins with the image's files, and runs `post_start`.
  line: '^crash\.\w+\.(sees\.seeded\.runs: "\d" != "\d \d"|hook: ".+" != "")'
  service: '^(?!.*"(ports|expose|healthcheck)":).*"restart": "on-failure:\d'

- subject: Anonymous volumes after `down`
  compose: The next `up` makes new ones.
  kybern: The service gets its earlier data, and the apply says so. `up -V` makes new ones.
  line: '^return\.\w+\.sees\.(declared|data)\.runs: "\d( \d)+" != "\d( \d)?"'
  project: 'declaring|[\[,] ?"/data"'

- subject: A new volume or folder for which the image has no files
  compose: Only root may write to it.
  kybern: Every user may.
  line: 'sees\.(data|seeded)\.(mode: "777 0:0" != "755 0:0"|runs: "[\d ]+" != "")'

- subject: A mounted file without `:ro`, a config or a secret
  compose: The service can write to the file. It can also change its own copy of a config or secret that has no `file:`.
  kybern: It is a [read-only copy](../compose-data.md#configuration-and-code). For a file, the apply names the option that makes it writable.
  line: 'given\.writable: "" != "yes"'

- subject: A container's subnet
  compose: It holds the other containers of the network.
  kybern: It holds [only the pod](../compose-networks.md#names-and-addresses).
  line: 'sees\.alone-in-subnet: "/32" != ""'

- subject: The address of another service's name
  compose: It is the container's own.
  kybern: It is a stable one, unless that service has [`endpoint_mode`](../compose-networks.md#names-and-addresses) `dnsrr`.
  line: '\.two-addresses: "yes" != null'

- subject: Names with `network_mode` `host` or `none`
  compose: Such a service resolves no service's name, and its own name does not resolve.
  kybern: The names resolve. With `none`, the service still reaches no other pod.
  line: '\.(\w+)\.(reaches\.(p\d+_)?\1|sees\.own-name): "yes" != ""'
  service: '"network_mode": "none"'

- subject: Names with `network_mode` `host` or `none`
  compose: Such a service resolves no service's name, and its own name does not resolve.
  kybern: The names resolve. With `none`, the service still reaches no other pod.
  line: '\.reaches\..*: "yes" != ""'
  service: '"network_mode": "host"'

- subject: Names with `network_mode` `host` or `none`
  compose: Such a service resolves no service's name, and its own name does not resolve.
  kybern: The names resolve. With `none`, the service still reaches no other pod.
  line: '\.reaches\..*: "yes" != ""'
  peer: '"network_mode": "host"'

- subject: '`aliases`'
  compose: An alias resolves only on its network.
  kybern: A pod has one address, so the alias works for every service that may reach the pod.
  line: '\.reaches\.\w+\.alias: "yes" != ""'
  service: '"networks": \["back"\]|"service:'

- subject: A port that is published on all addresses, from another network
  compose: It answers at the host's address, and not by the service's name.
  kybern: It also answers by the name, because a NetworkPolicy opens the pod's port to all clients.
  line: '\.reaches\..*: "yes" != ""'
  service: '^(?!.*("inner"|"network_mode": "none"))'
  peer: '^(?!.*"inner").*"ports": \[(?!"127)'

- subject: '`network_mode: service:`'
  compose: Each container is replaced alone, and the guest loses its network when the other one restarts.
  kybern: An edit of either replaces both, and the network outlives a crash.
  line: '^(edit|again)\.alpha\.starts: 1 != 0'
  project: '"service:'
  diverges: true

- subject: '`network_mode: service:`'
  compose: Each container is replaced alone, and the guest loses its network when the other one restarts.
  kybern: An edit of either replaces both, and the network outlives a crash.
  line: '^(crash|edit|again)\.\w+\.(reaches\..*: "yes"|resolver: "Name") != ""'
  service: '"service:'

# A service that follows the replaced one is restarted with it.
- subject: '`network_mode: service:`'
  compose: Each container is replaced alone, and the guest loses its network when the other one restarts.
  kybern: An edit of either replaces both, and the network outlives a crash.
  line: '^edit\.\w+\.starts: 1 != 0'
  service: '"alpha": \{[^{}]*"restart": true|"(links|volumes_from)": \["alpha'
  project: '"service:'
  diverges: true

- subject: The mode of a `tmpfs`
  compose: Older versions of runc take the mode of the folder beneath it, which after a crash is 755.
  kybern: As written, or 1777.
  line: 'sees\.scratch\.(mode: "\d+ 0:0" != "755 0:0"|runs: "\d" != "")'

- subject: '`cp` for a service that has no container'
  compose: It fails.
  kybern: It reaches the service's volumes.
  line: '^cp\.command\.(code: 0 != 1|file: ".*" != false)'

- subject: '`down SERVICE` while all other services are stopped'
  compose: It removes the network too, and the others then fail to start with `network not found`.
  kybern: They start.
  line: '^\w+\.compose\.error: .*network \w+ not found'

- subject: A volume of two projects
  compose: Both mount it.
  kybern: Both must be in [one namespace](../compose-data.md#volumes-that-projects-share); otherwise the apply stops.
  line: '^up\.command\.code: 1 != 0'
  project: '"volumes": \{"\w+": \{[^{}]*"external": true'

- subject: A renamed service
  compose: It starts beside the old one, on the same volume, unless you add `--remove-orphans`.
  kybern: The apply [stops](../compose-data.md#edits-that-affect-data) until you add `--rename` or `--remove-orphans`.
  line: '^rename-service\.project\.stops: true != false'

- subject: Another volume in place of one with data
  compose: The service starts on the empty volume.
  kybern: The apply stops until you add `--rename` to keep the data, or `--leave-behind` to start empty.
  line: '^other-volume\.project\.stops: true != false'

- subject: '`down --volumes` of a volume that was copied from Docker'
  compose: The next `up` makes an empty volume.
  kybern: The next apply [stops](../compose-data.md#starting-afresh), because Docker still has the old data. `--no-data` makes an empty volume.
  line: '^reset\.project\.stops: true != false'
