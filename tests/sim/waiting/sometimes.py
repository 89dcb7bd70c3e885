"""Coverage goals for absent waiters, pools and hopeless permits. A large swarm must reach all of them."""

from typing import Final

WAITING_SOMETIMES: Final = (
    "a waiter whose connection has closed",
    "a waiter whose lease has expired",
    "a waiter overtaken while absent",
    "a waiter back in its place",
    "a change of leader during a grace",
    "a pool after a wait",
    "several names after a wait",
    "a deadlock on a pool",
    "a hopeless permit overtaken",
)
