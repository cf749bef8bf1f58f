#!/usr/bin/env bash
# A rustc wrapper for development builds. A Cargo profile cannot express its settings, because a
# profile applies to all targets of a package.
# It needs bash: dash drops variables with a hyphen in their name, such as CARGO_BIN_EXE_*.

# The tests start these executables thousands of times. At a fixed address they need no relocation.
case " $* " in
*" --test "*"/debug/deps "* | *" --crate-name chancery "*"/debug/deps "*) set -- "$@" -C relocation-model=static ;;
esac

case " $* " in
# Its tests check that the optimizer does not remove the wiping of keys.
*" --crate-name chancery_credential "*) exec "$@" ;;
*" --test "* | *"/debug/examples "*) ;;
*) exec "$@" ;;
esac

# Test executables and examples compile in less than half the time without optimization and debug
# information. The libraries that they link keep both, and packages above opt-level 1 keep their level.
set -- "$@" -C debuginfo=0
case " $* " in *" opt-level=1 "*) set -- "$@" -C opt-level=0 ;; esac

# Incremental data slows a compilation down, and pays off only if the code is compiled again.
if [ -n "${CHANCERY_FIRST_TEST_BUILD:-}" ]; then
    set -- "${@/#incremental=*/codegen-units=4}"
fi
exec "$@"
