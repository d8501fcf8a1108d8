"""`Peer`: HEAL around the user's own training loop."""

from __future__ import annotations

import json
import sys
import weakref
from collections.abc import Iterable, Iterator, Mapping, Sequence, Sized
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar

from healmpi.algorithms.codecs.changes import load_kernel
from healmpi.learning.privacy.options import SAMPLE
from healmpi.option_tables import File
from healmpi.peer.arguments import Arguments
from healmpi.peer.checkpoint.resume import position_as_json
from healmpi.peer.event_log import figures_of
from healmpi.peer.integrations.site import Site
from healmpi.peer.integrations.sites.process_group import check_alone, default_group
from healmpi.peer.launch.settings import REFUSED, launched
from healmpi.peer.options import read_plan
from healmpi.peer.protocol.schema import SchemaMismatch
from healmpi.peer.shared_state import Place
from healmpi.peer.shutdown import SHUTDOWN
from healmpi.peer.stages.course import Course
from healmpi.peer.stages.stage import Stage
from healmpi.peer.status import TeamStatus
from healmpi.peer.summary import summary_of
from healmpi.peer.training import counted_loops
from healmpi.peer.training.initial_state import count_in
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.carried.buffer_roles import can_follow
from healmpi.peer.training.model.steps.schedulers import Schedulers
from healmpi.peer.training.sampler import TeamSampler
from healmpi.settings import UsageError

if TYPE_CHECKING:
    from torch import nn
    from torch.distributed import ProcessGroup
    from torch.optim import Optimizer
    from torch.optim.lr_scheduler import LRScheduler
    from torch.utils.data import DataLoader, Sampler

_CURRENT = weakref.WeakValueDictionary[str, "Peer"]()


def current_peer() -> Peer | None:
    """The Peer of this process's present or last training, or None if it has had none.

    So a launched script can reach the peer that its trainer has been given.
    """
    return _CURRENT.get("peer")


class Peer:
    """Averages a model that you train yourself with the models of other peers.

    It returns when it has loaded the team's model into `model`, or has founded a team.

    Each Peer that a script makes after closing one is the next *stage*: a new training, with its
    own team and folder. If a stage has ended before, the peer loads its last model, and makes no
    step. When your loop begins to train further tensors, the same Peer goes on in the next stage.

    Under `healmpi launch`, a peer without `listen` and `join` has the launcher's addresses and key.
    The launcher also gives it a `checkpoint`, a `log`, and torch's default process group.

    - model: its trainable parameters and floating-point buffers are averaged, except those that
      the option `model.local` names. A tied tensor stays local if one of its names matches, and
      names may omit the prefix of a wrapper such as DDP
    - optimizer: the one that trains `model` or its master weights, or a list of all that do. It may
      be a wrapper, and each rank of `process_group` names its own. Without it, the peer watches all
      optimizers through torch's global hook, and may search the process for master weights
    - scheduler: one of torch or transformers that your loop steps after each step of `optimizer`,
      or a list. The peer adds the steps that `global_step` skips, also after a late join or a restart.
      A loop with another pace is refused in its first steps; see `epochs`
    - listen: "HOST:PORT" at which other peers reach this one. With `join` alone, it only dials
      out. With neither, it needs `healmpi launch`, or the peers are the ranks of mpirun or srun
    - advertise: the address under which others reach it, if that is not `listen`
    - join: addresses of peers or hubs, of which one must be running. The first peer has none
    - key: the file that `healmpi key` has written, which all peers share, or this member's file
      from `healmpi team invite`
    - options: healmpi's options, or a TOML file with them; all peers have the same
    - timeout: longest wait for the next part of the team's model, in seconds: 60, or 600 among
      ranks or with `min_peers`. If given, it also limits the wait of 180 s for a folder that another
      machine has locked
    - min_peers: it returns only when so many peers are there, or with a warning after `timeout`. A
      peer that finds others training does not wait
    - linger: longest wait in `close` for the other peers to finish, in seconds. By default a peer
      that has trained waits for all that have made a step in the last 10 minutes, and 10 s for any
      other; under the launcher, an hour. Ranks wait until all have finished. Unless it is 0, steps
      that are under way get further time
    - log: an HDF5 file to write or continue. `{peer}` in its name stands for this peer's address,
      and is added among ranks if it is missing
    - spent: with `privacy`, the file that keeps `epsilon` over restarts, stages and trials; by default
      one in `checkpoint`. `privacy.epsilon` needs one of the two. It may have `{peer}`, unless the
      peer only dials out. After a kill it may count one training too many
    - checkpoint: a folder in which it keeps the team's state and its own layers in `model.local`, and
      from which it continues; also with `{peer}`
    - checkpoint_every: the seconds between two checkpoints: 60
    - progress, global_step: the two counts of steps that `model` has had, if you have loaded a
      checkpoint of your own. Each is the other's default. The model with the most progress wins
    - process_group: the torch ranks that train `model` together, with DDP or `fully_shard`. They are
      one peer. All make the same calls, and only the first one's other arguments count. A model with
      replicas or shards needs it
    - wait: whether `step` waits for its average, as DDP does. By default it waits where that takes
      at most 7 % of the loop's time, and never longer than a step. True always waits, and needs an
      algorithm with a streamed round. False never waits
    - trial: the number of a trial or fold. Peers of different trials never share a model, and each
      trial above 0 has its own folder inside `checkpoint`
    - stage: the number of this stage, from 0, if the script leaves out earlier ones or joins one
      again. Later peers count on from it

    After an exception, and on a signal such as SIGTERM, it submits its last steps and saves.
    Raises UsageError, also if the team refuses the key, or has another model, other numbers for its
    labels, other options or an unrelated training.
    """

    _for_trainer: ClassVar[bool] = False
    _is_training: ClassVar[bool] = True
    _resumed_stages: Any = ()

    def __init__(
        self,
        model: nn.Module,
        *,
        optimizer: Optimizer | Sequence[Optimizer] | None = None,
        listen: str | None = None,
        join: Sequence[str] | str | None = None,
        key: File | None = None,
        options: Mapping[str, Any] | File | None = None,
        timeout: float | None = None,
        linger: float | None = None,
        log: File | None = None,
        spent: File | None = None,
        process_group: ProcessGroup | None = None,
        advertise: str | None = None,
        checkpoint: File | None = None,
        checkpoint_every: float | None = None,
        progress: int | None = None,
        wait: bool | None = None,
        trial: int = 0,
        scheduler: LRScheduler | Sequence[LRScheduler] | None = None,
        global_step: int | None = None,
        min_peers: int | None = None,
        stage: int | None = None,
    ):
        given = Arguments(
            optimizer=optimizer,
            listen=listen,
            join=join,
            key=key,
            timeout=timeout,
            linger=linger,
            log=log,
            spent=spent,
            advertise=advertise,
            checkpoint=checkpoint,
            checkpoint_every=checkpoint_every,
            progress=progress,
            wait=wait,
            trial=trial,
            global_step=global_step,
            min_peers=min_peers,
            stage=stage,
            for_trainer=self._for_trainer,
            resumed_stages=self._resumed_stages,
        )
        self._schedulers = Schedulers(scheduler)
        if (launch := launched()) is not None:
            launch.show_messages()
            given = given.completed_by(launch)
            options = launch.options if options is None else options
            process_group = default_group(model) if process_group is None else process_group
        self._course = Course(model, partial(_joined, model, options, process_group), given)
        self._step_before = self.global_step
        self._epochs: counted_loops.Epochs | None = None
        self._has_neighbours = given.are_ranks or (launch is not None and launch.local_peers > 1)
        self._is_launched = launch is not None
        if not self._course.is_over:  # a loop that still runs steps its schedulers from 0
            self._schedulers.move_to(self.global_step)
        if self._is_training:
            _CURRENT["peer"] = self

    @property
    def _session(self) -> Stage | Site:
        return self._course.session

    def make_private(
        self, optimizer: Optimizer, loader: DataLoader[Any], *, loss_reduction: str = "mean"
    ) -> tuple[Optimizer, DataLoader[Any]]:
        """With `privacy.unit = "sample"`: the optimizer and the loader that your loop must use.

        Batches then have random sizes, and each step clips the gradient of each sample and adds
        noise. loss_reduction: "mean" or "sum", as your loss treats a batch. Raises UsageError.

        The first two steps repeat your call of the model as a trial. To pass it, use a weight only
        by calling a layer that has it: tie an output layer to an embedding instead of calling
        `linear` with its weight, and expand positions to one row for each sample.

        A penalty on the weights is not clipped, and is refused if it depends on samples. A
        `GradScaler` never skips a step: a sample whose gradient is not finite adds nothing. Other
        changes of `grad` are ignored, with a warning. The sum and its noise have 32 bits, also for
        a model in 16.
        """
        if not self._session.is_open:
            raise UsageError("this Peer is closed; make a new one to join again")
        if isinstance(self._session, Site) or self._session.unit != SAMPLE:
            raise UsageError(
                "privacy.unit", self._session.unit, "expected 'sample' for make_private"
            )
        return self._session.make_private(optimizer, loader, loss_reduction)

    @property
    def epsilon(self) -> float:
        """What this peer has spent at `privacy.delta`, with the lives that `spent` remembers.

        It is infinite without `privacy`. With the unit "node", rounds without steps are free, and
        `close` may spend the last training.
        """
        return self._session.status.epsilon

    @property
    def has_budget(self) -> bool:
        """Whether `privacy.epsilon` allows another step. Without that option it is always true."""
        return self._session.status.has_budget

    @property
    def needs_samples(self) -> bool:
        """Whether `step` must be told the number of samples."""
        return self._session.needs_samples

    def step(self, samples: int | None = None) -> None:
        """Call this after each step of your optimizer. By default it waits only for a quick average.

        When a round begins, it sends what the steps have changed. When an average has arrived, it
        changes the parameters in place, and keeps what they have learnt in the meantime.
        With `privacy`, it raises UsageError for a step that the guarantee does not cover.

        If `optimizer` is one that accelerate has prepared, the calls for the micro-batches of an
        update count as one step, and their samples are added.

        With `wait=True`, it returns once it has loaded the average of what it has sent. A dead
        member holds it up until that is suspected. A signal such as SIGTERM ends the wait, and so do
        600 s in which no part of the average comes, with a warning. Neither loses a step.

        - samples: how many the step has used; needed with `rule.weighting = "samples"`. With
          `process_group`, each rank gives its own number, and they are added
        """
        if not self._session.is_open:
            raise UsageError("this Peer is closed; make a new one to join again")
        SHUTDOWN.stay_first()
        session = self._session
        shutdowns = session.shutdowns
        self._step_before = self.global_step
        self._course.step(samples)
        self._schedulers.after_step(self._step_before, self.global_step)
        if session.shutdowns > shutdowns:
            SHUTDOWN.hold()  # further steps would be lost

    def record(self, /, **figures: Any) -> None:
        """Add numbers, or tensors without dimensions, to the log: `peer.record(loss=loss)`.

        The name `loss` stands for the training loss, which the status shows too. It does not wait
        for the disk. Raises UsageError.
        After `close` it still takes the last model's figures, and writes them at once.
        """
        numbers = figures_of(figures)
        self._session.record(numbers)
        if b"loss" in numbers and not self._for_trainer:  # a callback has that of each step
            self._course.note_loss(numbers[b"loss"])

    @property
    def global_step(self) -> int:
        """The steps of the fastest peer, with those before any restart. It counts as DDP does.

        Three equal peers that make 100 steps each reach 100, while `progress` is 300. So a loop to
        the same number takes the time of one machine, and more machines usually give a better model.

        It changes only in `step` and `close`. A slower peer skips numbers, so loop with `steps` or
        `batches`, and test `every(k)` in place of `step % k == 0`.

        It goes by whoever is ahead at the moment, and others learn of that about a second late. So
        peers that take turns, as on too few cores, each make fewer steps than it counts.
        """
        return self._session.global_step

    def steps(self, end: int) -> Iterator[int]:
        """In place of `range(end)`: it yields `global_step` until that has reached `end`.

        Call `step` inside the loop. Raises UsageError.
        """
        end = count_in("end", end, "a whole number of steps")
        return counted_loops.steps_to(end, self._course, self._schedulers.before_step)

    def batches[Batch](self, loader: Iterable[Batch], end: int | None = None) -> Iterator[Batch]:
        """In place of the loops over epochs and batches: it yields a batch for each of `steps(end)`.

        It passes over `loader` as often as that takes. The batches are this peer's own: it seeds the
        loader's shuffle anew, and peers that still have the same batches divide them.
        Inside a loop over `epochs`, leave out `end`. Raises UsageError.
        """
        if end is not None:
            return counted_loops.batches_for(self.steps(end), self._course, loader)
        if self._epochs is None or not self._epochs.is_running:
            raise UsageError("end", end, "expected a number of steps, or a loop over peer.epochs")
        return self._epochs.batches(loader, self._schedulers.before_step)

    def epochs(
        self, count: int, scheduler: LRScheduler | Sequence[LRScheduler] | None = None
    ) -> Iterator[int]:
        """In place of `range(count)` around a loop over `batches(loader)`: it yields the team's epoch.

        An epoch has as many global steps as the longest loader of any peer needs. A slower, late or
        restarted peer skips numbers. Raises UsageError.

        - scheduler: one that your loop steps after each epoch, or a list. It gets the skipped ones
        """
        count = count_in("count", count, "a whole number of epochs")
        self._epochs = counted_loops.Epochs(count, self._course, Schedulers(scheduler).move_to)
        return iter(self._epochs)

    def every(self, steps: int) -> bool:
        """Whether the last `step` has reached or passed a multiple of so many global steps.

        So `if peer.every(500): save()` is right on a slow peer too. Raises UsageError.
        """
        steps = count_in("steps", steps, "a whole number", least=1)
        return self._step_before // steps < self.global_step // steps

    @property
    def progress(self) -> int:
        """The steps of all peers together, with those before any restart.

        Three peers that make 100 steps each reach 300, while `global_step` is 100. So a loop to a
        given progress has a fixed number of batches, and more machines end it sooner.

        It jumps over the steps of the others, about a second after they are submitted, so compare
        it with >= and never with ==. A step of a `process_group` counts once.
        """
        return self._session.status.progress

    @property
    def rank(self) -> int:
        """Which part of a stream is this process's: `islice(stream, rank, None, world_size)`.

        Both numbers change when a peer comes or goes. With `min_peers`, all begin with the same
        `world_size`. The ranks of a `process_group` divide their peer's part among them.
        """
        return self._place.rank

    @property
    def world_size(self) -> int:
        """The number of peers that train, times the ranks of this one. See `rank`."""
        return self._place.size

    @property
    def _place(self) -> Place:
        return self._session.place.divided(self._session.in_site)

    @property
    def position(self) -> Any:
        """Where your loop is in its data, as any small value that JSON can hold. At first None.

        Set it before `step`. `checkpoint` keeps that of the last saved step, and it is here again
        after a restart. No other peer sees it. Raises UsageError.
        """
        return json.loads(self._course.position)

    @position.setter
    def position(self, position: Any) -> None:
        self._course.note_position(position_as_json(position))

    @property
    def seed(self) -> int:
        """A random number below 2³¹ that is new for each peer and each restart.

        Use it to shuffle your data. The ranks of a `process_group` have the same, so add the rank
        where they must differ.
        """
        return self._session.status.seed

    def sampler(self, dataset: Sized) -> Sampler[int]:
        """A sampler for a data set that all peers have: `DataLoader(data, sampler=...)`.

        An epoch has this process's part of the samples, in a new order. The parts follow the peers
        that come and go, also within an epoch. With `process_group`, all ranks need loaders with
        the same settings. Raises UsageError.

        It does not know which samples the others have drawn, nor its own before a restart.
        """
        return TeamSampler(dataset, self.seed, lambda: self._session.place, self._session.in_site)

    def status(self) -> TeamStatus:
        """The team's members and figures, as a dictionary. `print` shows it as a table.

        It sends nothing. With `process_group`, only the first rank has it.
        """
        return self._session.team_status()

    @property
    def round(self) -> int:
        """The number of rounds in which the team has averaged. A peer that is alone adds none."""
        return self._session.status.round

    @property
    def is_writer(self) -> bool:
        """Whether this is the one process of the team that should save and upload, as DDP's rank 0.

        That is the founder's first rank. Another peer takes over if it goes. After `close`, it is one
        of those that have ended together; in a stage that had ended before, it is each peer.
        """
        return self._course.is_writer

    @property
    def is_hub(self) -> bool:
        """Whether this peer is a hub at present."""
        return self._session.is_open and self._session.status.is_hub

    @property
    def members(self) -> tuple[str, ...]:
        """The addresses of this peer and of the live ones to which it is connected."""
        return self._session.status.members

    def global_model(self) -> nn.Module:
        """A copy of the model with the values of the last average. It shares frozen parameters.

        The tensors of `model.local` have this peer's own values. With `process_group`, all ranks
        call it, unless the peer is closed; a sharded model cannot be copied.
        """
        return self._session.global_model()

    def close(self) -> None:
        """Leave the team. `with` does this at its end; after an exception it waits for no other loop.

        The peer first waits for the others to finish too, and then for the last average. So they
        end with the same model. Otherwise it logs a warning that says what is missing. If the last
        save fails, it logs an error that counts the unsaved steps. A few lines on stderr then say
        what each machine has added.
        """
        if self._session.is_open:
            self._session.close()
            if self._course.is_over:
                self._schedulers.move_to(self.global_step)
            self._print_summary()
            if not self._for_trainer:
                self._course.end()

    def _print_summary(self) -> None:
        """Peers that share a terminal leave that to the writer."""
        course = self._course
        machines = course.board.contributions if course.board and course.own_steps else []
        is_news = len(machines) > (0 if self._is_launched else 1)
        if is_news and (self.is_writer or not self._has_neighbours):
            lines = summary_of(machines, self.global_step, self.progress, course.has_divided)
            print("".join(f"healmpi: {line}\n" for line in lines), end="", file=sys.stderr)

    def __deepcopy__(self, _: object) -> Peer:
        return self  # the module that `global_model` copies may refer to its peer

    def __enter__(self) -> Peer:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self.close()
        else:
            self._session.leave()
            SHUTDOWN.hold()  # a signal may have caused the exception


class TrainerPeer(Peer):
    """The Peer of a callback. Its trainer goes on after `close`, so it calls `course.end` itself.

    - resumed_stages: of the trainer's checkpoint, the first stage of its training and its own. If
      this is that training, the peer begins in the second
    """

    _for_trainer = True

    def __init__(self, model: nn.Module, resumed_stages: Sequence[int] = (), **arguments: Any):
        self._resumed_stages = resumed_stages
        super().__init__(model, **arguments)
        self.course = self._course


class SharingPeer(TrainerPeer):
    """The Peer of a stage without steps, which gives all sites one model."""

    _is_training = False


def _joined(model: nn.Module, options: Any, group: Any, given: Arguments) -> Stage | Site:
    try:
        if given.launch is not None and given.launch.place and SHUTDOWN.has_peers:
            raise UsageError(
                "a launched script has one Peer at a time, and its last one is still open. Close "
                "that first, or put models that train together into one torch.nn.ModuleList"
            )
        return _following_team(model, options, group, given)
    except UsageError as error:
        if given.launch is not None:
            given.launch.tell(REFUSED, str(error))
        raise


def _following_team(model: nn.Module, options: Any, group: Any, given: Arguments) -> Stage | Site:
    try:
        return _part_of(model, options, group, given, team=None)
    except SchemaMismatch as other:
        # The ranks of mpirun can only begin together.
        if given.are_ranks or not can_follow(model, other.ours, other.theirs):
            raise
        return _part_of(model, options, group, given, other.theirs)


def _part_of(
    model: nn.Module, options: Any, group: Any, given: Arguments, team: Mapping[str, str] | None
) -> Stage | Site:
    """team: see BorrowedModel."""
    load_kernel()  # before any deadline begins
    if group is not None:
        return Site(model, group, lambda: read_plan(options), given, team)
    plan = read_plan(options)
    check_alone(model)
    borrowed = BorrowedModel(model, plan.config.model.local, team, given.optimizer)
    return Stage(borrowed, plan, given)
