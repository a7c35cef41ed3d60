"""Does: a member in the program's own trio loop, as one task of a nursery.

    async with trio.open_nursery() as nursery:
        url = await nursery.start(dualmode.run_member)
        async with dualmode.AsyncClient(url) as etcd: ...
        nursery.cancel_scope.cancel()

For programs that are made of trio and want one process. Whatever blocks the loop stops the member too.
"""

from __future__ import annotations

import os
from typing import Any, Unpack

import structlog
import trio

from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.config.settings import MemberSettings
from dualmode.embed.options import MemberOptions
from dualmode.embed.plan import Plan
from dualmode.member.start import run
from dualmode.runtime import log


async def run_member(
    *, task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED, **options: Unpack[MemberOptions]
) -> None:
    """Serves until cancelled, and closes in order. The keyword arguments are those of `Member`; `nursery.start` gives
    the URL for clients. Raises ConfigError, StartError, and later whatever ended the member."""
    chosen: dict[str, Any] = dict(options)
    plan = Plan(chosen)
    try:
        settings = load("member", plan.flags, {}).settings(Mode.MEMBER)
        assert isinstance(settings, MemberSettings)
        if plan.directory:
            os.mkdir(plan.directory, 0o700)
        if not structlog.is_configured():
            log.configure(settings.log.level, settings.log.form, settings.log.outputs)
        await run(settings, ready=lambda: task_status.started(plan.url))
    finally:
        plan.release()
