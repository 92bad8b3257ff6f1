package servercmd

import (
	"github.com/spillway-mq/spillway/internal/config/exit"
)

// validateTestMode rejects the settings that only make sense with durable storage.
func (o *ServerOptions) validateTestMode() error {
	var other string
	switch {
	case !o.TestMode:
		return nil
	case o.usesPostgres():
		other = "--postgres or its variable"
	case o.Shared != nil:
		other = "--aws"
	case o.DiskReserve != 0:
		other = "--disk-reserve"
	case len(o.Outboxes.URLs) > 0:
		other = "--outbox, which deletes the rows that it has sent"
	default:
		return nil
	}
	return exit.Usagef("--test-mode: keeps all data in memory, and cannot be used with %s", other)
}
