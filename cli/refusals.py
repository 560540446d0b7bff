"""The verbs and options of `docker compose` that cannot work on a cluster, each with the reason."""

_NO_SIGNALS = "a cluster cannot send a signal to a container, or freeze it"
_ONE_STEP = "a pod cannot exist without being started"
_AS_WRITTEN = "the file is only kept with its variables, paths and defaults filled in"
_NO_DIGESTS = "the nodes resolve tags; `kybern compose ps --no-trunc` shows the digests"
_NO_WATCH = (
    "editing live belongs on your computer, with `docker compose watch`; `kybern compose up -d` then deploys the result"
)
_NO_PORTS = "ports lead to services, not to one-off containers"
_BY_DOCKER = "it needs no cluster; use `docker compose` for it"

# By the command's full name, what it refuses: subcommands and options.
REFUSED = {
    "kybern compose": {
        "bridge": "`kybern compose up -o yaml` prints the manifests",
        **dict.fromkeys(("commit", "export"), "nodes do not hand out a container's files; use `kybern compose cp`"),
        "create": f"{_ONE_STEP}; `kybern compose up --no-start` prepares images and volumes",
        "events": "a cluster has no stream of Docker's events; `kybern compose history` lists the deploys",
        "kill": (
            f"{_NO_SIGNALS}; use `kybern compose stop -t 0 SERVICE`, or `kybern compose exec SERVICE kill -HUP 1`. "
            "Mounted files are copies, so an edit needs `kybern compose up -d` and no signal"
        ),
        **dict.fromkeys(("pause", "unpause"), f"{_NO_SIGNALS}; use `kybern compose stop SERVICE`, later `start`"),
        **dict.fromkeys(("publish", "push"), _BY_DOCKER),
        "top": "servers do not list a container's processes; use `kybern compose exec SERVICE ps`",
        "volumes": "`kybern compose ps` shows them",
        "watch": _NO_WATCH,
        "--all-resources": "only the volumes and networks that services use become objects",
        "--insecure-registry": "Compose files are not read from registries",
    },
    "kybern compose up": {
        **dict.fromkeys(("--watch", "-w"), _NO_WATCH),
        "--menu": "there is no menu",
    },
    "kybern compose stats": dict.fromkeys(("--all", "-a"), "what is stopped uses nothing; see `kybern compose ps -a`"),
    "kybern compose exec": {"--privileged": "a process cannot have more privileges than its container"},
    "kybern compose run": {
        **dict.fromkeys(("--publish", "-p"), f"{_NO_PORTS}; --service-ports takes those of a stopped service"),
    },
    "kybern compose pull": {"--policy": "a pull always asks the registry, and `up` pulls what is missing"},
    "kybern compose build": {
        **dict.fromkeys(
            ("--build-arg", "--builder", "--ssh", "--memory", "-m", "--provenance", "--sbom"),
            "`up` builds again with what the file says, so write it below `build:`",
        ),
        **dict.fromkeys(("--push", "--print", "--check", "--with-dependencies"), _BY_DOCKER),
    },
    "kybern compose cp": {"--all": "one-off containers are not reached; `run --volume` copies a folder there and back"},
    "kybern compose config": {
        **dict.fromkeys(("--resolve-image-digests", "--lock-image-digests"), _NO_DIGESTS),
        **dict.fromkeys(
            ("--no-interpolate", "--no-normalize", "--no-path-resolution", "--no-env-resolution", "--no-consistency"),
            f"{_AS_WRITTEN}; {_BY_DOCKER}",
        ),
        **dict.fromkeys(("--variables", "--models", "--hash"), _BY_DOCKER),
    },
}
