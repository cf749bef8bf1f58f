#!/usr/bin/env bash
# A rustc wrapper for development builds. A Cargo profile cannot express its settings, because a
# profile applies to all targets of a package.
# It needs bash: dash drops variables with a hyphen in their name, such as CARGO_BIN_EXE_*.

# The tests start these executables thousands of times. At a fixed address they need no relocation.
case " $* " in
*" --test "*"/debug/deps "* | *" --crate-name chancery "*"/debug/deps "*) set -- "$@" -C relocation-model=static ;;
esac

# Test executables and examples compile in less than half the time without optimization. The libraries
# that they link stay optimized, and packages above opt-level 1 keep their level.
case " $* " in
# Its tests check that the optimizer does not remove the wiping of keys.
*" --crate-name chancery_credential "*) exec "$@" ;;
*" opt-level=1 "*" --test "* | *" opt-level=1 "*"/debug/examples "*) exec "$@" -C opt-level=0 ;;
*) exec "$@" ;;
esac
