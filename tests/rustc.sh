#!/usr/bin/env bash
# A rustc wrapper that compiles test executables and examples without optimization, in less than half
# the time. The libraries that they link stay optimized. A Cargo profile cannot express this, because
# it applies to all targets of a package. Packages above opt-level 1 keep their level.
# It needs bash: dash drops variables with a hyphen in their name, such as CARGO_BIN_EXE_*.
case " $* " in
# Its tests check that the optimizer does not remove the wiping of keys.
*" --crate-name chancery_credential "*) exec "$@" ;;
*" opt-level=1 "*" --test "* | *" opt-level=1 "*"/debug/examples "*) exec "$@" -C opt-level=0 ;;
*) exec "$@" ;;
esac
