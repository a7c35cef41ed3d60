"""What a member knows about rollbacks of its own data and of the others', and the votes that it withholds for that."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import trio

from dualmode.member.unattended.progress_record import Progress, merge_progress, read_progress, write_progress
from dualmode.member.unattended.reports import Forcing, Pair, Report, State, Survey
from dualmode.member.unattended.vote_floor import NO_FLOOR, VoteFloor
from dualmode.raft import Message, RawNode


class Evidence:
    """The owner of `progress.json` and of the vote floor, for one run of the member that `own` describes."""

    def __init__(self, member_dir: Path, own: Report) -> None:
        self._member_dir = member_dir
        self._owner = own.data_identity
        self._saved = read_progress(member_dir, self._owner)
        self._reached = self._saved.reached
        self._forcing = self._saved.forcing
        #: The members that this one's peers have listed.
        self._listed: set[int] = set()
        self._ignored_id = self._saved.pair.absent_id if self._saved.pair else 0
        self.floor: VoteFloor = NO_FLOOR
        #: Whether this member was started without witnesses, so that a copy of it may have been forced meanwhile.
        self.lacks_witnesses = False

    def admits_unlisted(self, member_id: int) -> bool:
        """Return whether a sender that this member does not list yet may take part in its Raft group.

        After a forcing, it could be a member of the other cluster, whose entries would be mixed with this one's.
        """
        return (self._forcing is None and not self.lacks_witnesses) or member_id in self._listed

    def admits(self, message: Message, node: RawNode) -> bool:
        """Return whether `node` may receive `message`."""
        return message.sender != self._ignored_id and self.floor.admits(message, node)

    def added_to(self, report: Report) -> Report:
        """Return `report` with this evidence."""
        reached = dict(self._reached)
        for member_id, index in report.reached.items():
            reached[member_id] = max(index, reached.get(member_id, 0))
        return replace(report, reached=reached, pair=self._saved.pair, forcing=self._forcing)

    def forget_unfinished_forcing(self, own: Report) -> None:
        """Drop the records of starts that ended before they had removed the other members."""
        self._forcing = self.added_to(own).finished_forcing()

    async def adopt(self, forcing: Forcing | None) -> None:
        """Save the record of the leader that has just admitted this member."""
        self._forcing = forcing
        await self.save()

    def learn(self, own: Report, survey: Survey) -> None:
        """Note who the other members are, how far they have got, and whether the cluster was forced.

        This is saved with the next change or by `save`.
        """
        peers = survey.peers_of(own)
        self._reached = merge_progress(own, peers)
        # Only a member that has applied its own addition has a member list of the forced cluster, and not of the old.
        added = [report for report in peers if report.lists(report.member_id) and not report.has_left_behind(own)]
        self._listed.update(member.id for report in added for member in report.members)
        if any(report.state is State.UNKNOWN for report in survey.reports):
            self.lacks_witnesses = False  # etcd members send no list, so one of them could never be admitted.
        if self._forcing is None:
            joined = (one for one in added if one.lists(own.member_id) and one.accepted_from(own) is None)
            self._forcing = next((one.forcing for one in joined if one.forcing), None)

    async def save(self) -> bool:
        """Save what `learn` has noted, and return whether it had changed."""
        has_changed = (self._reached, self._forcing) != (self._saved.reached, self._saved.forcing)
        await self._write(self._saved)
        return has_changed

    async def set_pair(self, pair: Pair | None) -> None:
        """Save `pair` and then report it. Its absent member is ignored from the moment of this call."""
        if pair == self._saved.pair:
            return
        if pair is not None:
            self._ignored_id = pair.absent_id
        await self._write(replace(self._saved, pair=pair))
        self._ignored_id = self._saved.pair.absent_id if self._saved.pair else 0

    async def _write(self, progress: Progress) -> None:
        progress = replace(progress, reached=self._reached, forcing=self._forcing)
        if progress == self._saved:
            return
        if await trio.to_thread.run_sync(write_progress, self._member_dir, self._owner, progress):
            self._saved = progress
