# What a generated service may have. A service gets at most one choice of each feature, and most features not at all.
#
# A choice is a part of the service. Its key `top` is merged into the file's top level, `files` are written beside the
# file, and `other` is merged into the first service. NAME_, PORT_, PUBLIC_, PROJECT_ and OTHER_ stand for the service,
# its port, a free port of the host, the project and the first service. REVISION_ changes with the edit.
# A key that ends in ~ is left out at times. A file whose name ends in .MODE-UID-GID gets that mode and owner.

image:
  - {image: 'compare/declaring:1'}
  - {pull_policy: never, platform: linux}
  - {pull_policy: missing}
  # V_OWNER keeps the builds apart. Equal builds at the same time would change each other's cached result.
  - image: null
    build: {context: ./NAME_-build, args~: {WORD: built}, target~: last, labels~: {a: b}, network~: none}
    files: {NAME_-build/Dockerfile: "FROM compare/plain:1 AS last\nENV V_OWNER=PROJECT_-NAME_\nARG WORD\nENV V_BUILT=$WORD\n"}
  - image: null
    build: {dockerfile: NAME_.build, no_cache~: true, pull~: false, tags~: [PROJECT_-NAME_-other], extra_hosts~: ['extra.test:192.0.2.1'], network: none}
    files: {NAME_.build: "FROM compare/plain:1\nENV V_OWNER=PROJECT_-NAME_\n"}
command:
  - {command: "one 'two words' $$HOME $$(V_IMAGE)"}
  - {command: []}
  - {entrypoint: [/probe, first]}
  - {entrypoint: /probe, command: [a, '']}
environment:
  - {environment: {V_A: '${FROM_FILE:-default}', V_PASSWORD: 'a b', V_IMAGE: '', V_N: 1.50}, files: {.env: FROM_FILE=dotenv}}
  - env_file: [{path: NAME_.env, format: raw}, {path: absent.env, required: false}]
    files: {NAME_.env: 'V_RAW="REVISION_"'}
  - {extends: {file: base.yaml, service: base}, files: {base.yaml: 'services: {base: {environment: {V_BASE: x}}}'}}
user:
  - {user: '1000'}
  - {user: '1000:2000', group_add: ['3000']}
  - {user: app}
  - {user: 'app:extra', group_add: [spare]}
process:
  - {working_dir: /made/here}
  - {init: true}
  - {tty: true, stdin_open: true}
  - {stop_signal: SIGHUP}
  - {stop_signal: SIGWINCH, stop_grace_period: 2s}
  - {oom_score_adj: 500}
hooks:
  - {post_start: [{command: [sh, -c, 'echo ran >/dev/shm/hook']}], pre_stop: [{command: ['true']}]}
  - {post_start: [{command: [sh, -c, 'echo ran >/dev/shm/hook; sleep 3600 &']}]}
  - post_start:
      - {command: [sh, -c, 'echo $$A $$PWD >/dev/shm/hook'], environment: {A: b}, user: root, working_dir: /www, privileged~: false}
    pre_stop: [{command: ['true'], environment: {A: b}, user: root, working_dir: /www, privileged~: false}]
security:
  - {cap_add: [NET_ADMIN], cap_drop: [CHOWN]}
  - {cap_drop: [ALL]}
  - {read_only: true}
  - {security_opt: ['no-new-privileges:true']}
  - {security_opt: ['seccomp=unconfined'], userns_mode: host}
  - {privileged: true}
  - {ipc: private, cgroup: private}
limits:
  - {mem_limit: 64m, mem_reservation: 16m, memswap_limit: 64m}
  - {cpus: 0.5, cpu_shares: 512}
  - {cpu_quota: 25000, cpu_period: 50000}
  - {cpuset: '0'}
  - {pids_limit: 200}
  - deploy: {resources: {limits~: {cpus~: '0.5', memory~: 64M, pids~: 200}, reservations~: {cpus~: '0.01', memory~: 16M}}}
kernel:
  - {ulimits: {nofile: {soft: 500, hard: 600}, core: 0}}
  - {devices: ['/dev/zero:/dev/given']}
  - {shm_size: 8m}
  - {sysctls: {net.ipv4.tcp_keepalive_time: 100}}
  - {devices: [{source: /dev/zero, target: /dev/given, permissions: rw}]}
metadata:
  - {labels: {a.test/b: c}, annotations: {d: e}, label_file: [NAME_.labels], files: {NAME_.labels: f=g}}
  - {logging: {driver~: json-file, options~: {max-size: 1m}}, attach: false, top: {version: '3.8'}}
  - {deploy: {labels: {a: b}, mode: replicated, endpoint_mode: dnsrr}}
rollout:
  - deploy: {update_config: {order~: stop-first, parallelism~: 1, delay~: 1s, monitor~: 1s, failure_action~: pause, max_failure_ratio~: 0}}
  - deploy: {rollback_config: {order~: stop-first, parallelism~: 1, delay~: 1s, monitor~: 1s, failure_action~: pause, max_failure_ratio~: 0}}
  - deploy: {placement: {constraints~: [node.platform.os==linux], preferences~: [{spread: node.hostname}], max_replicas_per_node~: 2}}
data:
  - {volumes: ['NAME_-data:/data'], top: {volumes: {NAME_-data: {driver: local, labels: {a: b}}}}}
  - {volumes: ['shared:/data'], top: {volumes: {shared: {name: PROJECT_-common}}}}
  - {volumes: ['NAME_-data:/seeded'], top: {volumes: {NAME_-data: {}}}}
  - volumes: [{type: volume, source: NAME_-data, target: /seeded, volume: {nocopy~: true}, consistency~: cached}]
    top: {volumes: {NAME_-data: {}}}
  - {volumes: [/data]}
  - {volumes: ['./NAME_-used:/data'], files: {NAME_-used/deep/old.db: old}}
  - {volumes: [{type: bind, source: ./NAME_-new, target: /data, bind: {create_host_path: true}}]}
  - {volumes_from: [OTHER_]}
tmpfs:
  - {tmpfs: /scratch}
  - {tmpfs: ['/scratch:size=4m,mode=0770,exec']}
  - {volumes: [{type: tmpfs, target: /scratch, tmpfs: {size~: 4m, mode~: 0700}}]}
files:
  - {volumes: ['./NAME_.600-1234-1235:/etc/given:ro'], files: {NAME_.600-1234-1235: REVISION_}}
  - {volumes: ['./NAME_.conf:/etc/given'], files: {NAME_.conf: REVISION_}}
  - {volumes: ['./NAME_-tree:/tree:ro'], files: {NAME_-tree/key.640-0-1236: a, NAME_-tree/a/key.600-0-0: b}}
  - {configs: [given], top: {configs: {given: {content: text}}}}
  - {volumes: ['./NAME_.conf:/etc/given:ro'], files: {NAME_.conf: REVISION_}}
  - volumes: [{type: bind, source: ./NAME_-tree, target: /tree, read_only: true, bind: {propagation: rprivate}}]
    files: {NAME_-tree/a/b.conf: b}
  - {configs: [{source: NAME_, target: /etc/given}], top: {configs: {NAME_: {file: NAME_.conf}}}, files: {NAME_.conf: a}}
  - configs: [{source: NAME_, target: /etc/given, uid~: '7', gid~: '8', mode~: 0444}]
    top: {configs: {NAME_: {content: REVISION_, name: PROJECT_-NAME_, labels: {a: b}}}}
  - {configs: [{source: NAME_, target: /etc/given}], top: {configs: {NAME_: {environment: WORD}}}}
secrets:
  - {secrets: [{source: NAME_, target: given}], top: {secrets: {NAME_: {file: NAME_.400-1000-0}}}, files: {NAME_.400-1000-0: key}}
  - {secrets: [given], top: {secrets: {given: {file: given.key}}}, files: {given.key: key}}
  - {secrets: [{source: NAME_, target: given}], top: {secrets: {NAME_: {file: NAME_.key}}}, files: {NAME_.key: key}}
  - secrets: [{source: NAME_, target: given, uid~: '7', gid~: '8', mode~: 0444}]
    top: {secrets: {NAME_: {environment: WORD, name: PROJECT_-NAME_, labels: {a: b}}}}
network:
  - {networks: [back], top: {networks: {back: {driver: bridge, attachable: true, labels: {a: b}, name: PROJECT_-back}}}}
  - {networks: {default: {aliases: [NAME_.alias], priority: 1}, back: {}}, top: {networks: {back: {enable_ipv6: false}}}}
  - {networks: [inner], top: {networks: {inner: {internal: true}}}}
  - {networks: [quiet], top: {networks: {quiet: {driver_opts: {com.docker.network.bridge.enable_icc: 'false'}}}}}
  - {network_mode: none}
  - {network_mode: host}
  - {network_mode: 'service:OTHER_'}
names:
  - {hostname: named-NAME_}
  - {hostname: named-NAME_, domainname: domain.test}
  - {container_name: PROJECT__NAME_}
  - {links: ['OTHER_:linked']}
  - {extra_hosts: ['extra.test:192.0.2.1']}
  - {dns: [127.0.0.9], dns_search: [search.test], dns_opt: ['attempts:1']}
  - {mac_address: '02:00:00:00:00:0INDEX_'}
ports:
  - {ports: ['PUBLIC_:PORT_']}
  - {ports: ['127.0.0.1:PUBLIC_:PORT_']}
  - {ports: [{target: PORT_, published: PUBLIC_, host_ip~: 0.0.0.0, protocol~: tcp, mode~: host, name~: web, app_protocol~: http}]}
  - {ports: ['PUBLIC_:PORT_'], environment: {SICKLY: 'yes'}, healthcheck: {test: /probe check, interval: 3s, retries: 1}}
  - {expose: [PORT_]}
life:
  - {restart: null}
  - {restart: unless-stopped}
  - {restart: on-failure}
  - {restart: 'on-failure:3'}
  - {restart: 'no'}
  - {restart: null, deploy: {restart_policy: {condition: any}}}
  - {restart: 'no', environment: {EXIT: '0'}}
  - {restart: 'no', environment: {EXIT: '5'}}
  - {restart: null, deploy: {restart_policy: {condition: on-failure, max_attempts: 1, delay~: 1s, window~: 5s}}, environment: {EXIT: '5'}}
  - {scale: 2, environment: {REPLICATED: 'yes'}}
  - {deploy: {replicas: 2}, environment: {REPLICATED: 'yes'}}
  - {profiles: [unused]}
  - {healthcheck: {disable: true}}
order:
  - {depends_on: {OTHER_: {condition: service_started, required~: true, restart~: true}}}
  - depends_on: {OTHER_: {condition: service_healthy}}
    other:
      environment: {DELAY: '5'}
      healthcheck: {test: 'wget -qO- http://127.0.0.1:$$PORT/', interval: 10s, timeout~: 60s, retries~: 30, start_period~: 1s}
  - depends_on: {setup: {condition: service_completed_successfully}}
    top: {include: [{path: [setup.yaml], project_directory~: ., env_file~: [setup.env]}]}
    files:
      setup.env: CODE=0
      setup.yaml: "services: {setup: {image: 'compare/plain:1', environment: {NAME: setup, EXIT: '${CODE:-0}'}}}"
