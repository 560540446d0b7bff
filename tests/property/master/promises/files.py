"""The Compose files that an owner writes, and what each of them says by itself. It uses none of the product's code."""

import json
from dataclasses import dataclass, fields

PAGES = ("/", "/admin/orders")
DB_PORT = 5432
# The application listens on one of these, and the other services without a database on the third.
WEB_PORTS, PLAIN_PORT = (8080, 3000), 80
PASSWORD = "secret"
REMOVED_USER = "bob"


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
    def images(self):
        return {
            f"web:{self.web_image}",
            "stats:1",
            *[f"db:{self.db_image}"] * bool(self.db),
            *["front:1"] * self.has_front,
        }

    @property
    def crashes(self):
        return any(part.endswith("-bad") for part in (*self.images, self.code))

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
        if self.hosts:
            services[self.entry]["x-kybern"]["https"] = self._sites(names)
        volumes = {name: None for name, is_used in (("rows", self.db), ("uploads", self.has_uploads)) if is_used}
        document = {
            "name": names.project,
            "services": services,
            "volumes": volumes,
            "secrets": {self.user_list: {"file": "users"}},
        }
        (folder / "compose.yaml").write_text(json.dumps(document))

    def _web(self, names):
        schedule = {"invoices": {"at": "0 3 * * *", "command": "send"}}
        return {
            "image": f"web:{self.web_image}",
            "restart": "always",
            "environment": [
                "ADMIN_PASSWORD",
                "DATABASE_PASSWORD=${DATABASE:-production}",
                f"PORT={self.listens_on}",
                f"DATABASE_HOST={self.db}",
            ],
            "expose": [self.listens_on],
            "ports": [f"{names.web_port}:{self.listens_on}"] * self.web_is_published,
            "volumes": ["./app:/app:ro", *["uploads:/uploads"] * self.has_uploads],
            "depends_on": [self.db] if self.db else [],
            "x-kybern": {"schedule": schedule} if self.has_task else {},
        }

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
