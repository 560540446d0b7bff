"""Converts a service's `image` and `build`: which image its pods run, and the `docker build` that makes it."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from cli.compose import naming
from cli.compose.convert.service.pod_builder import PodBuilder, ProjectBuilder
from cli.compose.errors import ComposeError
from cli.compose.load.fields import Fields
from cli.compose.load.short_syntax import is_remote
from kybern.images.platforms import architecture_of

_TEXT_OPTIONS = {"target": "--target", "network": "--network", "isolation": "--isolation"}
_LIST_OPTIONS = {
    "cache_from": "--cache-from",
    "cache_to": "--cache-to",
    "no_cache_filter": "--no-cache-filter",
    "entitlements": "--allow",
    "tags": "--tag",
}
_NO_ATTESTATIONS = "images are pushed without attestations"
_NOTES = {
    "privileged": "add `entitlements: [security.insecure]`",
    "provenance": _NO_ATTESTATIONS,
    "sbom": _NO_ATTESTATIONS,
}


@dataclass(frozen=True)
class Build:
    """One service's `docker build`. `image` is its name in the local Docker and in the cluster."""

    service: str
    image: str
    # The arguments of `docker build`: the sorted options, and then the context.
    arguments: tuple[str, ...]
    # The text of `dockerfile_inline`, which is passed on standard input.
    dockerfile: str = ""
    # The environment variables from which the build reads its secrets.
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    # The services whose images it needs.
    after: tuple[str, ...] = ()
    # The file's `build.platforms`.
    platforms: tuple[str, ...] = ()
    # The CPU architectures of the nodes that may run the image, the most frequent first. Empty if they are unknown.
    architectures: tuple[str, ...] = ()

    def platform_for(self, configured: str, engine: str) -> str:
        """Return the platform to pass to Docker, or "" if the file names one or Docker's default suits the nodes.

        `configured` is DOCKER_DEFAULT_PLATFORM, and `engine` the engine's architecture. Either may be empty. A build
        that suits the nodes gets no option, so that it stays the same image, and its service keeps its pods.
        """
        if not self.architectures or any(option.startswith("--platform=") for option in self.arguments):
            return ""
        listed = [one for each in self.architectures for one in self.platforms if architecture_of(one) == each]
        candidates = listed or [f"linux/{each}" for each in self.architectures]
        return "" if architecture_of(configured or engine) in map(architecture_of, candidates) else candidates[0]


def built_image(building: ProjectBuilder, service: str) -> str:
    """Return the name under which a service's built image is pushed to the cluster.

    The file's `image:` is not used, because pushed images are cluster-wide, and two projects or two copies of one would
    overwrite each other's. The prefix `localhost/` keeps nodes from asking a public registry for it.
    """
    return f"localhost/{building.namespace}/{building.labels[service]}:latest"


def may_be_published(definition: Mapping[str, object]) -> bool:
    """Return whether a service with `build:` may run its `image:` from a registry. A name without a slash is local."""
    has_both = definition.get("build") is not None and "/" in str(definition.get("image") or "")
    return has_both and definition.get("pull_policy") not in ("build", "never")


def _is_pulled(building: ProjectBuilder, definition: Mapping[str, object]) -> bool:
    settings, tag = building.settings, str(definition.get("image")).strip()
    return settings.prefers_pulled and may_be_published(definition) and tag in settings.mounted.record.images


def is_built(building: ProjectBuilder, service: str) -> bool:
    """Return whether a service runs an image built from its `build:`, rather than the one that `image:` names."""
    definition = building.project.services[service]
    if definition.get("build") is None:
        return False
    if not definition.get("image"):
        return True
    if _is_pulled(building, definition):
        return False
    context = str(definition["build"].get("context") or building.project.folder)
    return building.settings.build and (is_remote(context) or Path(context).is_dir())


def read(pod: PodBuilder) -> Build | None:
    """Set the container's name and image. Returns the build that makes the image, if one has to run."""
    building, image = pod.building, (pod.fields.text("image") or "").strip()
    present, build = "build" in pod.fields, pod.fields.section("build")
    if not image and not present:
        raise ComposeError(f"{pod.fields.path} has neither `image:` nor `build:`")
    # Services often share an image that one of them builds.
    services = building.project.services
    sharing = (name for name in sorted(services) if image and _same_image(image, services[name].get("image")))
    builder = next((name for name in (pod.service, *sharing) if is_built(building, name)), None)
    pod.container |= {"name": pod.label, "image": built_image(building, builder) if builder else image}
    if not present:
        return None
    if building.settings.build and builder == pod.service:
        # Tell the user, because the checkout may have another version than the image in the registry.
        if may_be_published(pod.definition):
            pod.remark("build", f"it is built, where Compose would first try to pull it; --no-build runs {image}")
        return _build(pod, build, image)
    if building.settings.build and _is_pulled(building, pod.definition):
        pod.remark("build", f"it runs {image} as it was pulled; --build builds it")
        return None
    why = "its context is not on this host" if building.settings.build else "nothing is built"
    if builder is None:
        pod.note("build", f"{why}: nodes must have {image}, or find it in a registry")
    else:
        pod.note("build", f"{why}: it runs {pod.container['image']}, which `kybern compose up` builds and pushes")
    return None


def _same_image(one: str, other: object) -> bool:
    return one.removesuffix(":latest") == str(other).strip().removesuffix(":latest")


def _build(pod: PodBuilder, build: Fields, image: str) -> Build:
    building, name = pod.building, built_image(pod.building, pod.service)
    context = build.text("context") or str(building.project.folder)
    dockerfile, inline = build.text("dockerfile") or "Dockerfile", build.text("dockerfile_inline") or ""
    file = "-" if inline else dockerfile if is_remote(context) else str(Path(context, dockerfile))
    # Also tag the image with the name that Docker Compose gives it, which other Dockerfiles may use in `FROM`.
    local = image.partition("@")[0] or re.sub(r"[._-]+$", "", f"{building.project.name}-{pod.service.lower()}")
    platforms = build.texts("platforms")
    options = [f"--file={file}", f"--tag={name}", f"--tag={local}", *_options(pod, build), *_platform(pod, platforms)]
    after = []
    for key, source in build.pairs("additional_contexts").items():
        service = (source or "").removeprefix("service:")
        if service != source and (building.project.services.get(service) or {}).get("build") is None:
            raise ComposeError(f"{build.path}.additional_contexts.{key}: there is no service {service} with `build:`")
        if service != source:
            after.append(service)
        target = f"docker-image://{built_image(building, service)}" if service != source else source
        options.append(f"--build-context={key}={target}")
    environment: dict[str, str] = {}
    options += [_secret(building, entry, environment) for entry in build.sections("secrets")]
    building.notes.leftovers(pod.service, build, _NOTES, "build.")
    arguments = (*sorted(options), context)
    return Build(pod.service, name, arguments, inline, environment, tuple(sorted(after)), tuple(platforms))


def _options(pod: PodBuilder, build: Fields) -> Iterator[str]:
    variables = pod.building.project.variables
    for name, value in build.pairs("args").items():
        if (value := variables.get(name) if value is None else value) is not None:
            yield f"--build-arg={name}={value}"
    yield from (f"--label={name}={value or ''}" for name, value in build.pairs("labels").items())
    yield from (f"--ssh={name}={path}" if path else f"--ssh={name}" for name, path in build.pairs("ssh").items())
    yield from (f"--add-host={entry.replace('=', ':', 1)}" for entry in build.texts("extra_hosts"))
    yield from (f"{option}={value}" for key, option in _TEXT_OPTIONS.items() if (value := build.text(key)))
    yield from (f"{option}={value}" for key, option in _LIST_OPTIONS.items() for value in build.texts(key))
    yield from (option for key, option in (("no_cache", "--no-cache"), ("pull", "--pull")) if build.flag(key))
    if size := build.size("shm_size"):
        yield f"--shm-size={size}"
    for name, limit in build.section("ulimits").left().items():
        amounts = f"{limit.get('soft')}:{limit.get('hard')}" if isinstance(limit, dict) else limit
        yield f"--ulimit={name}={amounts}"


def _platform(pod: PodBuilder, platforms: Sequence[str]) -> list[str]:
    chosen = pod.building.project.services[pod.service].get("platform") or (platforms[0] if len(platforms) == 1 else "")
    if set(platforms) - {chosen}:
        pod.note("build.platforms", f"one image is built, for {chosen or 'the nodes'}; `platform:` chooses which")
    return [f"--platform={chosen}"] if chosen else []


def _secret(building: ProjectBuilder, entry: Fields, environment: dict[str, str]) -> str:
    """Return the `--secret` option for one build secret, and add any variable that it needs to `environment`."""
    source = entry.text("source") or ""
    identifier = entry.text("target") or source
    definition = Fields(building.project.secrets.get(source), f"secrets.{source}")
    if file := definition.text("file"):
        return f"--secret=id={identifier},src={file}"
    variable = definition.text("environment")
    if not variable:
        raise ComposeError(f"{entry.path}: the file has no secret {source} with `file:` or `environment:`")
    # Use a new name, because the original, such as DOCKER_HOST, might affect the docker command itself.
    name = f"KYBERN_SECRET_{naming.label(source).upper().replace('-', '_')}_{len(environment)}"
    environment[name] = building.project.variables.get(variable, "")
    return f"--secret=id={identifier},env={name}"
