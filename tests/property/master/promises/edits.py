"""What an owner does to a Compose file. Each edit takes a file and a source of randomness, and returns a file."""

from dataclasses import replace

from tests.property.master.promises.files import HOSTS, WEB_PORTS, File


def first_file(rng):
    file = File(db=rng.choice(["db", "db", "db", ""]), db_port=rng.choice(["", "", "local", "open"]))
    file = replace(file, has_uploads=bool(file.db) and rng.random() < 0.4, has_front=rng.random() < 0.15)
    for _ in range(rng.randint(0, 4)):
        file = rng.choice(EDITS)(file, rng)
    return replace(file, has_task=rng.random() < 0.4)


def with_team(file, rng):
    """The project of a small team. Two containers of web would be two writers of its uploads."""
    workers = rng.choice([0, 1, 1, 3])
    return replace(
        file, db="db", replicas=1 if file.has_uploads else rng.choice([1, 2]), workers=workers,
        health_check=rng.choices(["", "true", "false"], [4, 5, 1])[0], setting="THEME=0", credential="API_TOKEN=0",
        has_shared_volume=bool(workers) and rng.random() < 0.3, has_migration=rng.random() < 0.6,
        has_smoke_test=rng.random() < 0.4, smoke_restart=rng.choice(["", "no"]),
    )  # fmt: skip


def team_release(file, rng):
    """A new image for web, the worker and the migration, at times with other settings."""
    fault = rng.choice(["", "", "", "-damages", "-fails"]) if file.has_migration else ""
    file = reconfigure(file, rng) if rng.random() < 0.3 else file
    return replace(file, web_image=_next(file.web_image, rng), migration_fault=fault)


def reconfigure(file, rng):
    value = rng.randrange(1, 1000)
    changes = [
        {"setting": f"THEME={value}"},
        {"credential": f"{rng.choice(['API_TOKEN', 'MAIL_TOKEN'])}={value}"},
        {"health_check": rng.choice(["", "true", "true", "false"])},
        {"workers": file.workers and rng.randint(1, 3), "replicas": 1 if file.has_uploads else 3 - file.replicas},
    ]
    return replace(file, **rng.choice(changes))


def _next(version, rng):
    return f"{int(version.removesuffix('-bad')) + 1}{'-bad' if rng.random() < 0.4 else ''}"


def next_release(file, rng):
    """The fields of the next release. After one that crashes, it changes the same part, and may crash again."""
    parts = ["web_image", "code", *["db_image"] * bool(file.db)]
    part = next((part for part in parts if getattr(file, part).endswith("-bad")), None) or rng.choice(parts)
    ports = {"listens_on": listen_elsewhere(file, rng).listens_on} if part != "db_image" and rng.random() < 0.1 else {}
    return {part: _next(getattr(file, part), rng), **ports}


def _change_password(file, rng):
    protected = rng.choice(["", "/", "/", "/admin", "/admin"])
    hosts = rng.choice([HOSTS, file.hosts[:1] or HOSTS])
    opens = len(protected) > len(file.protected) > 0 or (bool(file.protected) and not protected)
    return replace(
        file, protected=protected, protected_hosts=hosts, says_false=opens, hosts=file.hosts or HOSTS[:1],
        web_is_published=file.web_is_published and not protected,
    )  # fmt: skip


def _change_hosts(file, rng):
    return replace(
        file,
        hosts=rng.choice([each for each in (HOSTS, HOSTS, HOSTS[:1], HOSTS[1:]) if each != file.hosts]),
        protected_hosts=HOSTS,
    )


def _change_db_port(file, rng):
    return replace(file, db_port=rng.choice([each for each in ("", "local", "open") if each != file.db_port]))


def _change_web_port(file, _rng):
    return replace(file, web_is_published=not file.web_is_published and not file.protected)


def _remove_user(file, rng):
    return replace(file, users=("ada",), user_list=rng.choice([file.user_list, "staff"]))


def _change_task(file, _rng):
    return replace(file, has_task=not file.has_task)


def listen_elsewhere(file, _rng):
    return replace(file, listens_on=sum(WEB_PORTS) - file.listens_on)


def for_development(file):
    """What is left of a file without its override for production."""
    return replace(file, hosts=(), protected="", says_false=False, web_is_published=True)


EDITS = (
    _change_password,
    _change_password,
    _change_hosts,
    _change_db_port,
    _change_web_port,
    _remove_user,
    _change_task,
)
