//go:build !linux

package chancery

import "time"

var started = time.Now()

// uptime reads the monotonic clock, which may stop while the machine is suspended. The offset
// keeps times shortly before the process started positive.
func uptime() time.Duration { return time.Hour + time.Since(started) }
