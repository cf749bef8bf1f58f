package chancery

import (
	"math"
	"time"

	"golang.org/x/sys/unix"
)

// uptime reads CLOCK_BOOTTIME. Go's monotonic clock stops while the machine is suspended, so an
// old view would look fresh after a resume.
func uptime() time.Duration {
	var now unix.Timespec
	if unix.ClockGettime(unix.CLOCK_BOOTTIME, &now) != nil {
		return math.MaxInt64 // No view is fresh at this time.
	}
	return time.Duration(now.Nano())
}
