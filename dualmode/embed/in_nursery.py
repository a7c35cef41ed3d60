"""Run a member as a task in the program's own trio event loop."""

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
    """Run a member until it is cancelled, then shut it down gracefully.

    It runs in a trio nursery instead of a process, so anything that blocks the loop also blocks the member:

        url = await nursery.start(dualmode.run_member)

    The keyword arguments are those of `Member`, and `nursery.start` returns the client URL. Raises `ConfigError` or
    `StartError` if the member cannot start, and later any error that stops it.
    """
    chosen: dict[str, Any] = dict(options)
    plan = Plan(chosen)
    try:
        settings = load("member", plan.flags, {}).settings(Mode.MEMBER)
        assert isinstance(settings, MemberSettings)
        if plan.directory:
            os.mkdir(plan.directory, 0o700)
        if not structlog.is_configured():
            log.configure(
                settings.log.level, settings.log.form, settings.log.outputs, settings.log.rotation, has_backlog=True
            )
        await run(settings, ready=lambda: task_status.started(plan.url))
    finally:
        plan.release()
