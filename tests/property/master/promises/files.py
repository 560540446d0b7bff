"""The Compose files that an owner writes, and what each of them says by itself. It uses none of the product's code."""

import json
from dataclasses import dataclass, fields

PAGES = ("/", "/admin/orders")
DB_PORT = 5432
# The application listens on one of these, and the other services without a database on the third.
WEB_PORTS, PLAIN_PORT = (8080, 3000), 80
PASSWORD = "secret"
REMOVED_USER = "bob"
# The roles that do their work and exit.
TASKS = ("migrate", "smoke")


@dataclass(frozen=True)
class Names:
    """What a project has for itself in a cluster. Histories that share a lab each have their own."""

    project: str = "shop"
    # The ports of the nodes at which the database and the application may be published.
    db_port: int = 5432
    web_port: int = 8000

    def host(self, prefix):
        """Files name a host only by its prefix, which is empty for the main one."""
        return f"{prefix}{self.project}.test"


HOSTS, STATS_HOST, STAGING_HOST = ("", "www."), "stats.", "staging."


@dataclass(frozen=True)
class File:
    """A site with a database. A release whose image or code ends in `-bad` damages the rows and crashes."""

    # Empty for a project without a database, and so without a volume.
    db: str = "db"
    db_image: str = "1"
    # `local` binds its port to 127.0.0.1, which also keeps other tenants out, and `open` publishes it.
    db_port: str = ""
    web_image: str = "1"
    # The version of the code that is mounted into web.
    code: str = "1"
    listens_on: int = WEB_PORTS[0]
    web_is_published: bool = False
    has_uploads: bool = False
    # Whether a web server of the project has the hosts, and passes their requests on to web.
    has_front: bool = False
    hosts: tuple[str, ...] = HOSTS[:1]
    # The path that has a password, on these hosts.
    protected: str = ""
    protected_hosts: tuple[str, ...] = HOSTS
    # Whether the owner has written `password: false` for the rest.
    says_false: bool = False
    users: tuple[str, ...] = ("ada", REMOVED_USER)
    # The name of the secret that lists them.
    user_list: str = "users"
    has_task: bool = False
    # The numbers of containers. The worker has web's release, and runs even if that crashes in web.
    replicas: int = 1
    workers: int = 0
    # The command of web's health check, which is `true` or `false`.
    health_check: str = ""
    # Whether web and the worker, which depends on it, have a volume that the first to start fills.
    has_shared_volume: bool = False
    # The migration has web's release too. It fails on the schema of a later one.
    has_migration: bool = False
    # `-damages` or `-fails`.
    migration_fault: str = ""
    # A test that fails if the rows are damaged, and whose image never changes. It has `restart: "no"`, or no `restart`.
    has_smoke_test: bool = False
    smoke_restart: str = ""
    # Further variables of web, as `NAME=VALUE`.
    setting: str = ""
    credential: str = ""

    def __str__(self):
        edits = (
            f"{each.name}={value!r}" for each in fields(self) if (value := getattr(self, each.name)) != each.default
        )
        return f"File({', '.join(edits)})"

    @property
    def entry(self):
        """The role that has the hosts."""
        return "front" if self.has_front else "web"

    @property
    def tags(self):
        """The tag of each role's image, without the service that has a profile."""
        release = self.web_image.removesuffix("-bad")
        tags = {
            "web": self.web_image,
            "db": self.db and self.db_image,
            "front": self.has_front and "1",
            "worker": self.workers and release,
            "migrate": self.has_migration and release + self.migration_fault,
            "smoke": self.has_smoke_test and "1",
        }
        return {role: tag for role, tag in tags.items() if tag}

    @property
    def images(self):
        return {"stats:1", *(f"{role}:{tag}" for role, tag in self.tags.items())}

    @property
    def numbers(self):
        """How many containers each role has that is no task."""
        return {role: {"web": self.replicas, "worker": self.workers}.get(role, 1) for role in self.tags.keys() - TASKS}

    @property
    def crashes(self):
        """Whether one of its services never becomes healthy."""
        return any(part.endswith("-bad") for part in (*self.images, self.code)) or self.health_check == "false"

    def write(self, folder, names):
        (folder / "app").mkdir(parents=True, exist_ok=True)
        (folder / "app/main.py").write_text(self.code)
        (folder / "users").write_text("".join(f"{user}:{PASSWORD}\n" for user in self.users))
        stats = {
            "image": "stats:1",
            "profiles": ["tools"],
            "expose": [PLAIN_PORT],
            "x-kybern": {"https": names.host(STATS_HOST)},
        }
        services = {"web": self._web(names), "stats": stats, **({self.db: self._db(names)} if self.db else {})}
        if self.has_front:
            services["front"] = {"image": "front:1", "expose": [PLAIN_PORT], "depends_on": ["web"], "x-kybern": {}}
        services |= {role: service for role, service in self._helpers().items() if role in self.tags}
        if self.hosts:
            services[self.entry]["x-kybern"]["https"] = self._sites(names)
        is_used = {"rows": self.db, "uploads": self.has_uploads, "shared": self.has_shared_volume}
        volumes = dict.fromkeys(filter(is_used.get, is_used))
        document = {
            "name": names.project,
            "services": services,
            "volumes": volumes,
            "secrets": {self.user_list: {"file": "users"}},
        }
        (folder / "compose.yaml").write_text(json.dumps(document))

    def _web(self, names):
        schedule = {"invoices": {"at": "0 3 * * *", "command": "send"}}
        after = {self.db: {"condition": "service_started"}, "migrate": {"condition": "service_completed_successfully"}}
        check = {"test": ["CMD", self.health_check], "interval": "2s", "retries": 1}
        return {
            "image": f"web:{self.web_image}",
            "restart": "always",
            "environment": [
                "ADMIN_PASSWORD",
                "DATABASE_PASSWORD=${DATABASE:-production}",
                f"PORT={self.listens_on}",
                f"DATABASE_HOST={self.db}",
                *filter(None, (self.setting, self.credential)),
            ],
            "expose": [self.listens_on],
            "ports": [f"{names.web_port}:{self.listens_on}"] * self.web_is_published,
            "volumes": ["./app:/app:ro", *["uploads:/uploads"] * self.has_uploads, *self._shared_mounts()],
            "depends_on": after if self.has_migration else [self.db] if self.db else [],
            "x-kybern": {"schedule": schedule} if self.has_task else {},
            **({"healthcheck": check} if self.health_check else {}),
            **({"deploy": {"replicas": self.replicas}} if self.replicas > 1 else {}),
        }

    def _shared_mounts(self):
        return ["shared:/shared"] * self.has_shared_volume

    def _helpers(self):
        services = {
            "worker": {
                "restart": "always",
                "depends_on": [self.db, *["web"] * self.has_shared_volume],
                "volumes": self._shared_mounts(),
                "deploy": {"replicas": self.workers},
            },
            "migrate": {"restart": "no", "depends_on": [self.db]},
            "smoke": {"depends_on": ["web"], **({"restart": self.smoke_restart} if self.smoke_restart else {})},
        }
        common = {"environment": [f"DATABASE_HOST={self.db}"]}
        return {role: {"image": f"{role}:{self.tags.get(role)}", **common, **each} for role, each in services.items()}

    def _db(self, names):
        port = f"{names.db_port}:{DB_PORT}"
        ports = {"": [], "local": [f"127.0.0.1:{port}"], "open": [port]}[self.db_port]
        return {"image": f"db:{self.db_image}", "restart": "always", "volumes": ["rows:/rows"], "ports": ports}

    def _sites(self, names):
        whole = (
            {"password": self.user_list} if self.protected == "/" else {"password": False} if self.says_false else {}
        )
        sites = [{"host": list(map(names.host, self.hosts)), "maintenance": "${MAINTENANCE:-false}", **whole}]
        hosts = [names.host(host) for host in self.hosts if host in self.protected_hosts]
        if self.protected == "/admin" and hosts:
            sites.append(
                {"host": hosts, "path": "/admin", "password": self.user_list, "maintenance": "${MAINTENANCE:-false}"}
            )
        return sites

    def protects(self, page):
        """Whether its author means that strangers do not see a page, on whichever host."""
        is_meant_open = self.says_false and not set(self.hosts) <= set(self.protected_hosts)
        return bool(self.hosts and self.protected and page.startswith(self.protected)) and not is_meant_open
