"""The kinds of waiter, and the scheduler that serves them. See the guide in `lessor.core.state`."""
