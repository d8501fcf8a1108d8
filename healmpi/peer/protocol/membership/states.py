"""The states of a member, and the table of all transitions between them.

    DISCOVERING <-> DOWNLOADING
         |               |
      founded         joined
         '-> STARTING <--'
                |
              ACTIVE -> FINISHING -> FINISHED        any state -> LEAVING -> CLOSED

A member that meets a team with more steps downloads its model and joins it, in whatever state.
A dedicated hub founds a new team whenever its peers are gone. After an error a member is closed
without leaving: it saves, but says no goodbye.
"""

import enum


class MemberState(enum.Enum):
    DISCOVERING = "has no team, and calls its seeds"
    DOWNLOADING = "has no team, and fetches the model of one"
    STARTING = "has a team's model, and its loop waits for the hubs"
    ACTIVE = "trains and averages"
    FINISHING = "has ended its loop, and agrees with the others on the last model"
    FINISHED = "has its last model, and ignores all messages"
    LEAVING = "is about to say goodbye"
    CLOSED = "is gone"


class Event(enum.Enum):
    DOWNLOAD_BEGAN = "a team that outranks its own model has answered"
    DOWNLOAD_FAILED = "nobody of that team answers any more"
    FOUNDED = "it has founded a team"
    JOINED = "the last piece of a team's model has arrived"
    READY = "its hubs have answered, or it has waited long enough"
    LOOP_ENDED = "the loop has submitted its last update"
    CONCLUDED = "all have the same last model, or it has waited long enough"
    STOP_REQUESTED = "its user stops it"
    STOPPED = "it has said goodbye, or failed"


TRANSITIONS: dict[MemberState, dict[Event, MemberState]] = {
    MemberState.DISCOVERING: {
        Event.DOWNLOAD_BEGAN: MemberState.DOWNLOADING,
        Event.FOUNDED: MemberState.STARTING,
        Event.STOP_REQUESTED: MemberState.LEAVING,
        Event.STOPPED: MemberState.CLOSED,
    },
    MemberState.DOWNLOADING: {
        Event.DOWNLOAD_FAILED: MemberState.DISCOVERING,
        Event.JOINED: MemberState.STARTING,
        Event.STOP_REQUESTED: MemberState.LEAVING,
        Event.STOPPED: MemberState.CLOSED,
    },
    MemberState.STARTING: {
        Event.READY: MemberState.ACTIVE,
        Event.FOUNDED: MemberState.STARTING,
        Event.JOINED: MemberState.STARTING,
        Event.LOOP_ENDED: MemberState.FINISHING,  # a short `timeout` lets the loop begin early
        Event.STOP_REQUESTED: MemberState.LEAVING,
        Event.STOPPED: MemberState.CLOSED,
    },
    MemberState.ACTIVE: {
        Event.FOUNDED: MemberState.ACTIVE,
        Event.JOINED: MemberState.ACTIVE,
        Event.LOOP_ENDED: MemberState.FINISHING,
        Event.STOP_REQUESTED: MemberState.LEAVING,
        Event.STOPPED: MemberState.CLOSED,
    },
    MemberState.FINISHING: {
        Event.JOINED: MemberState.FINISHING,
        Event.LOOP_ENDED: MemberState.FINISHING,  # a signal handler closes the peer again
        Event.CONCLUDED: MemberState.FINISHED,
        Event.STOP_REQUESTED: MemberState.LEAVING,
        Event.STOPPED: MemberState.CLOSED,
    },
    MemberState.FINISHED: {
        Event.STOP_REQUESTED: MemberState.LEAVING,
        Event.STOPPED: MemberState.CLOSED,
    },
    MemberState.LEAVING: {
        Event.FOUNDED: MemberState.LEAVING,
        Event.JOINED: MemberState.LEAVING,
        Event.LOOP_ENDED: MemberState.LEAVING,
        Event.STOPPED: MemberState.CLOSED,
    },
    MemberState.CLOSED: {},
}


def next_state(state: MemberState, event: Event) -> MemberState:
    """The state after an event. One that the table lacks is a fault of healmpi."""
    assert event in TRANSITIONS[state], f"{event.name} cannot happen in the state {state.name}"
    return TRANSITIONS[state][event]
