"""The engine of `lessor chaos`: runs clients while injecting faults, records their history, and checks it."""
