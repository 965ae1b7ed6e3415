"""The engine, the stacks of docker-compose.yml, and the agents and services of the table of faults."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import cache, partial

import pytest

from tests.container.daemon import Docker, Podman
from tests.container.engine import IMAGES, Engine, NoEngine, Project, find
from tests.container.images import Agent
from tests.container.walk import Walk, until
from tests.container.world import running_world
from tests.integration.support.agents import free_port

PACE_S = 0.1
READY_S = 60.0


@pytest.fixture(scope="session")
def engine() -> Engine:
    """The engine of this machine, with the images built; skips where there is none."""
    try:
        engine = find()
        engine.build()
    except NoEngine as reason:
        pytest.skip(f"no containers: {reason}")
    return engine


@pytest.fixture(scope="session")
def project(engine: Engine, request: pytest.FixtureRequest) -> Iterator[Project]:
    """The stack that the test names, up and ready, without its client."""
    try:
        project = Project(engine, request.param, free_port(), PACE_S)
    except NoEngine as reason:
        pytest.skip(str(reason))
    try:
        project.up()
        for service in project.stack.sidecars:
            try:
                until(partial(project.ready, service), READY_S, f"{service} is ready")
            except AssertionError as error:
                error.add_note("\n".join(project.logs(service)[-5:]))  # the summary of a CI run has only the error
                raise
        yield project
    finally:
        try:
            for service in (*project.stack.sidecars, *(f"{project.stack.prefix}agent-{each}" for each in "bc")):
                sys.stderr.write("\n".join([f"== {service}", *project.logs(service)[-20:], ""]))
        finally:
            project.down()


@pytest.fixture
def walk(project: Project, tmp_path: object) -> Iterator[Walk]:
    """One client that streams one task."""
    from pathlib import Path

    assert isinstance(tmp_path, Path)
    walk = Walk(project, tmp_path / "client.log")
    yield walk
    walk.close()


@pytest.fixture(scope="session")
def world(postgres_binaries, tmp_path_factory):
    with running_world(tmp_path_factory.mktemp("world")) as world:
        yield world


@pytest.fixture(scope="session")
def agents(world, tmp_path_factory):
    """Returns a language's ``Agent``."""
    with ExitStack() as stack:

        @cache
        def agent(language):
            made = Agent(language, tmp_path_factory.mktemp(language), world.authority.pair.cert)
            return stack.enter_context(closing(made))

        yield agent


@pytest.fixture(scope="session")
def hosts(engine, postgres_binaries, tmp_path_factory):
    """Returns an engine of the tests' own by its name, with a world and the image of an agent that uses it."""
    with ExitStack() as stack:

        @cache
        def host(name):
            try:
                made = stack.enter_context(closing({"docker": Docker, "podman": Podman}[name]()))
            except NoEngine as reason:
                pytest.skip(str(reason))
            directory = tmp_path_factory.mktemp(name)
            world = stack.enter_context(running_world(directory, made.host))
            agent = stack.enter_context(closing(Agent("python", directory, world.authority.pair.cert)))
            made.start()
            made.load(engine, IMAGES["sidecar"], agent.image(engine))
            return made, world, agent.image(engine)

        yield host


@pytest.fixture
def host(hosts, request):
    return hosts(request.param)[0]


@pytest.fixture
def shop(hosts, host):
    """The world of that engine, and the agent's image."""
    _, world, image = hosts(host.cli)
    world.pause = lambda: None
    return world, image


@pytest.fixture(scope="session")
def pairs_directory(tmp_path_factory):
    return tmp_path_factory.mktemp("pairs")


@pytest.fixture
def logs(pairs_directory):
    """The directory for processes' logs. A failed test shows the ends of what it has added to them."""
    sizes = {each: each.stat().st_size for each in pairs_directory.glob("*.log")}
    yield pairs_directory
    for each in sorted(pairs_directory.glob("*.log")):
        if added := each.read_bytes()[sizes.get(each, 0) :]:
            sys.stderr.write(f"== {each}\n{added[-8000:].decode(errors='replace')}\n")
