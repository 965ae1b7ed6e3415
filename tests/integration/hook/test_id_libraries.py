"""The ids of common libraries are given to a re-run in a new process, and to no other task."""

from pathlib import Path

import pytest

from tests.frameworks.environments import node_modules, python_of

pytestmark = pytest.mark.matrix

PINS = Path(__file__).with_name("id_libraries")
PYTHON = [
    "nanoid.generate()", "nanoid.non_secure_generate()", "ulid.ULID()", "shortuuid.uuid()", "shortuuid.random(8)",
    "cuid2.cuid_wrapper()()", "cuid2.Cuid().generate(10)", "uuid6.uuid6()", "uuid6.uuid7()", "bson.ObjectId()",
    "uuid_extensions.uuid7()", "uuid_extensions.uuid7str()", "uuid_utils.uuid4()", "uuid_utils.compat.uuid7()",
]  # fmt: skip
NODE = [
    "nanoid.nanoid()", "nanoid.nanoid()", "nanoid.customAlphabet('abc123', 20)()", "uuid.v1()", "uuid.v4()",
    "uuid.v7()", "ulid.ulid()", "require('ulid').ulid()", "new bson.ObjectId()",
    "new (require('bson').ObjectId)()",
    "cuid2.createId()", "cuid2.init({length: 10})()",
]  # fmt: skip


def check(start, code, expressions):
    first, agent = start()("a1", code), start()
    again, other = agent("b2", code, rerun=True), agent("c3", code)

    assert [*zip(expressions, again, strict=True)] == [*zip(expressions, first, strict=True)]
    assert len({*first, *other}) == 2 * len(expressions)
    assert all("agent.py is not the running code" in each for each in agent.log().strip().splitlines())


def test_python(agent_of):
    (packages,) = python_of("id_packages", PINS).parents[1].glob("lib/*/site-packages")
    imports = "import bson, cuid2, nanoid, shortuuid, ulid, uuid6, uuid_extensions, uuid_utils.compat"
    code = f"{imports}\nresult = [*map(str, [{', '.join(PYTHON)}])]\npost('a')"
    check(lambda: agent_of("python", PYTHONPATH=str(packages)), code, PYTHON)


def test_node(agent_of, tmp_path):
    (tmp_path / "node_modules").symlink_to(node_modules(PINS))
    (tmp_path / "load.cjs").write_text("module.exports = (name) => import(name)")
    code = f"""
        const names = ['nanoid', 'uuid', 'ulid', 'bson', '@paralleldrive/cuid2'];
        const [nanoid, uuid, ulid, bson, cuid2] = await Promise.all(names.map(require('./load.cjs')));
        const ids = [{", ".join(NODE)}].map(String);
        await post('a');
        return ids;
    """
    check(lambda: agent_of("node"), code, NODE)


def test_a_librarys_nanoid_is_replayed_if_a_call_has_had_it(agent_of, tmp_path):
    (tmp_path / "node_modules").symlink_to(node_modules(PINS))
    (package := tmp_path / "app/node_modules/platform").mkdir(parents=True)
    (package / "index.mjs").write_text("""
        import { customAlphabet, nanoid } from 'nanoid';
        const short = customAlphabet('abcdef123456', 21);
        export const ids = () => [nanoid(), short(), short()];
    """)
    (tmp_path / "load.cjs").write_text("module.exports = import('./app/node_modules/platform/index.mjs')")
    code = """
        const ids = (await require('./load.cjs')).ids();
        await post(`a?ids=${ids}`);
        return ids;
    """
    check(lambda: agent_of("node"), code, ["nanoid", "short", "short"])
