"""Python imports this in the programs that the tests start. Large libraries then load in a third less time."""

import atexit
import gc

gc.set_threshold(50_000)
atexit.register(gc.freeze)
