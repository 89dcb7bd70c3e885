"""A message that is sent to the wrong role fails loudly."""

from typing import Any, get_args

import pytest

from lessor.actors.links import ACCEPTED_TYPES
from lessor.core.ballot import NO_BALLOT
from lessor.core.effects import Role
from lessor.core.expiry_timer import ExpiryTimer
from lessor.core.gateway import Gateway
from lessor.core.members.peer_policy import NodeSettings
from lessor.core.paxos.acceptor import Acceptor
from lessor.core.paxos.learner import Learner
from lessor.core.paxos.proposer import Proposer
from lessor.core.state.machine import StateMachine
from lessor.core.wire.messages import Events
from lessor.core.wire.routing import ToAcceptor, ToLearner, ToProposer


@pytest.mark.parametrize(
    "core",
    [
        Proposer(1, (1,), NO_BALLOT, 0),
        Acceptor(1, (1,)),
        Learner(1, (1,), StateMachine()),
        Gateway(NodeSettings(1, "test", "0", {1: "tcp://a:1"})),
        ExpiryTimer(1),
    ],
    ids=lambda core: type(core).__name__,
)
def test_a_core_does_not_ignore_a_message_for_another_role(core: Any) -> None:
    with pytest.raises(AssertionError, match="Events"):
        core.step(Events(()))


def test_a_port_admits_only_messages_that_its_role_handles() -> None:
    """P11: otherwise a peer could stop the node."""
    for role, handled in {Role.PROPOSER: ToProposer, Role.ACCEPTOR: ToAcceptor, Role.LEARNER: ToLearner}.items():
        assert set(ACCEPTED_TYPES[role]) <= set(get_args(handled))
