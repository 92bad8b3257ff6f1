package cluster

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// registrationMaxAge is how long RequireSupport believes a heartbeat. It covers two missed heartbeats and a minute of clock skew.
// Running servers remove the registration of a dead one sooner, but there may be none.
const registrationMaxAge = 2 * time.Minute

// RequireSupport returns Conflict if a registered server does not support a format level.
func RequireSupport(ctx context.Context, records meta.Store, level record.FormatLevel, now time.Time) error {
	state, err := readRegistry(ctx, records)
	if err != nil {
		return err
	}
	var older []string
	for _, s := range state.servers {
		version, supported := s.Program()
		age := now.Sub(s.Heartbeat.Time())
		if supported < level && age <= registrationMaxAge {
			older = append(older, fmt.Sprintf("%s (version %s, %s, last heartbeat %s ago)",
				s.ID, cmp.Or(version, "unknown"), cmp.Or(s.Address, "no address"), max(age, 0).Round(time.Second)))
		}
	}
	if len(older) == 0 {
		return nil
	}
	return &queue.Error{Op: "raise format level", Kind: queue.KindConflict, Message: fmt.Sprintf(
		"these servers do not support level %d: %s; upgrade or stop them first (a killed server stays registered for up to %.0f minutes)",
		level, strings.Join(older, ", "), registrationMaxAge.Minutes())}
}
