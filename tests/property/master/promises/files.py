"""The Compose files that an owner writes, and what each of them says by itself. It uses none of the product's code."""

import json
from dataclasses import dataclass, replace

HOSTS = ("shop.test", "www.shop.test")
STATS_HOST, STAGING_HOST = "stats.test", "staging.test"
PAGES = ("/", "/admin/orders")
DB_PORT, WEB_PORT = 5432, 8000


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
    listens_on: int = 8080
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
    users: tuple[str, ...] = ("ada", "bob")
    has_task: bool = False

    @property
    def code_of(self):
        """By role, all that a service runs."""
        return {"web": (self.web_image, self.code), **({"db": (self.db_image,)} if self.db else {})}

    @property
    def crashes(self):
        return any(part.endswith("-bad") for parts in self.code_of.values() for part in parts)

    def write(self, folder):
        (folder / "app").mkdir(exist_ok=True)
        (folder / "app/main.py").write_text(self.code)
        (folder / "users").write_text("".join(f"{user}:secret\n" for user in self.users))
        stats = {"image": "stats:1", "profiles": ["tools"], "expose": [80], "x-kybern": {"https": STATS_HOST}}
        services = {"web": self._web(), "stats": stats, **({self.db: self._db()} if self.db else {})}
        if self.has_front:
            services["front"] = {"image": "front:1", "expose": [80], "depends_on": ["web"], "x-kybern": {}}
        if self.hosts:
            services["front" if self.has_front else "web"]["x-kybern"]["https"] = self._sites()
        volumes = {name: None for name, is_used in (("rows", self.db), ("uploads", self.has_uploads)) if is_used}
        document = {"name": "shop", "services": services, "volumes": volumes, "secrets": {"users": {"file": "users"}}}
        (folder / "compose.yaml").write_text(json.dumps(document))

    def _web(self):
        schedule = {"invoices": {"at": "0 3 * * *", "command": "send"}}
        return {
            "image": f"web:{self.web_image}",
            "restart": "always",
            "environment": ["ADMIN_PASSWORD", "DATABASE_PASSWORD=${DATABASE:-production}", f"PORT={self.listens_on}"],
            "expose": [self.listens_on],
            "ports": [f"{WEB_PORT}:{self.listens_on}"] * self.web_is_published,
            "volumes": ["./app:/app:ro", *["uploads:/uploads"] * self.has_uploads],
            "depends_on": [self.db] if self.db else [],
            "x-kybern": {"schedule": schedule} if self.has_task else {},
        }

    def _db(self):
        ports = {"": [], "local": [f"127.0.0.1:{DB_PORT}:{DB_PORT}"], "open": [f"{DB_PORT}:{DB_PORT}"]}[self.db_port]
        return {"image": f"db:{self.db_image}", "restart": "always", "volumes": ["rows:/rows"], "ports": ports}

    def _sites(self):
        whole = {"password": "users"} if self.protected == "/" else {"password": False} if self.says_false else {}
        sites = [{"host": list(self.hosts), "maintenance": "${MAINTENANCE:-false}", **whole}]
        hosts = [host for host in self.hosts if host in self.protected_hosts]
        if self.protected == "/admin" and hosts:
            sites.append({"host": hosts, "path": "/admin", "password": "users", "maintenance": "${MAINTENANCE:-false}"})
        return sites

    def protects(self, page):
        """Whether its author means that strangers do not see a page, on whichever host."""
        is_meant_open = self.says_false and not set(self.hosts) <= set(self.protected_hosts)
        return bool(self.hosts and self.protected and page.startswith(self.protected)) and not is_meant_open


def first_file(rng):
    file = File(db=rng.choice(["db", "db", "db", ""]))
    file = replace(file, has_uploads=bool(file.db) and rng.random() < 0.4, has_front=rng.random() < 0.15)
    for _ in range(rng.randint(0, 4)):
        file = rng.choice(ACCESS_EDITS)(file, rng)
    return replace(file, has_task=rng.random() < 0.4)


def _next(version, rng):
    return f"{int(version.removesuffix('-bad')) + 1}{'-bad' if rng.random() < 0.4 else ''}"


def release(file, rng):
    """The next release. After one that crashes, it changes the same part, and may crash again."""
    parts = ["web_image", "code", *["db_image"] * bool(file.db)]
    part = next((part for part in parts if getattr(file, part).endswith("-bad")), None) or rng.choice(parts)
    return replace(file, **{part: _next(getattr(file, part), rng)})


def _change_password(file, rng):
    protected = rng.choice(["", "/", "/", "/admin", "/admin"])
    hosts = rng.choice([HOSTS, HOSTS, HOSTS[:1]])
    opens = len(protected) > len(file.protected) > 0 or (bool(file.protected) and not protected)
    return replace(
        file, protected=protected, protected_hosts=hosts, says_false=opens, hosts=file.hosts or HOSTS[:1],
        web_is_published=file.web_is_published and not protected,
    )  # fmt: skip


def _change_hosts(file, rng):
    return replace(file, hosts=rng.choice([HOSTS, HOSTS, HOSTS[:1], HOSTS[1:]]), protected_hosts=HOSTS)


def _change_db_port(file, rng):
    return replace(file, db_port=rng.choice([each for each in ("", "local", "open") if each != file.db_port]))


def _change_web_port(file, _rng):
    return replace(file, web_is_published=not file.web_is_published and not file.protected)


def _remove_user(file, _rng):
    return replace(file, users=("ada",))


def listen_elsewhere(file, _rng):
    return replace(file, listens_on=11080 - file.listens_on)


def for_development(file):
    """What is left of a file without its override for production."""
    return replace(file, hosts=(), protected="", says_false=False, web_is_published=True)


ACCESS_EDITS = (_change_password, _change_password, _change_hosts, _change_db_port, _change_web_port, _remove_user)
