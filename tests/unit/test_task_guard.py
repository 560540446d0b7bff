"""The guard fails what it should, on pytest-asyncio's loop and on virtual time; supervised tasks report and restart."""

import asyncio
import subprocess
import sys
import xml.etree.ElementTree as ET
from pathlib import Path

from kybern.clock import run_virtual
from kybern.tasks import spawn, spawn_supervised

CASES = """
import asyncio, pytest
from kybern.clock import run_virtual
from kybern.tasks import spawn

held = []

async def fail():
    raise ValueError("boom")

async def leak():
    held.append(asyncio.create_task(asyncio.sleep(3600)))

async def held_crash():
    held.append(asyncio.create_task(fail()))
    await asyncio.sleep(0.001)

async def dropped_crash():
    asyncio.create_task(fail())
    await asyncio.sleep(0.001)

async def swallowed_crash():
    await asyncio.gather(spawn(fail(), name="x"), return_exceptions=True)

async def callback_crash():
    asyncio.get_running_loop().call_soon(lambda: 1 / 0)
    await asyncio.sleep(0.001)

async def clean():
    asyncio.create_task(asyncio.sleep(3600)).cancel()
    with pytest.raises(ValueError):
        await asyncio.create_task(fail())

cases = pytest.mark.parametrize("case", [leak, held_crash, dropped_crash, swallowed_crash, callback_crash, clean])

@cases
async def test_real(case):
    await case()

@cases
def test_virtual(case):
    run_virtual(case())
"""


def test_leaked_and_crashed_tasks_fail_their_test(tmp_path):
    (tmp_path / "test_cases.py").write_text(CASES)
    report = tmp_path / "report.xml"
    command = [sys.executable, "-m", "pytest", "-p", "tests.task_guard", "--asyncio-mode=auto", f"--junitxml={report}"]
    subprocess.run([*command, str(tmp_path)], cwd=Path(__file__).parents[2], capture_output=True, check=False)
    cases = list(ET.parse(report).iter("testcase"))
    assert len(cases) == 12
    assert {case.get("name") for case in cases if len(case) == 0} == {"test_real[clean]", "test_virtual[clean]"}


def test_a_supervised_task_restarts_with_back_off_until_it_returns(crashes):
    starts = []

    async def flaky():
        starts.append(asyncio.get_running_loop().time())
        if len(starts) < 4:
            raise KeyError(len(starts))

    async def scenario():
        await spawn_supervised(flaky, name="flaky")

    run_virtual(scenario())
    assert [error.args for error in crashes()] == [(1,), (2,), (3,)]
    assert 0 < starts[1] - starts[0] < starts[2] - starts[1] < starts[3] - starts[2]


def test_spawn_reports_all_but_expected_errors(crashes):
    async def fail(error):
        raise error

    async def scenario():
        for error in (ConnectionResetError(), KeyError()):
            spawn(fail(error), name="failing", expected=(ConnectionError,))
        await asyncio.sleep(1)

    run_virtual(scenario())
    assert [type(error) for error in crashes()] == [KeyError]
