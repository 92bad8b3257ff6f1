package sqsapi

import "github.com/spillway-mq/spillway/internal/system"

// Over makes the API over a system. Of d it takes who may call, and NoCooldown. It is not in internal/system, which all functions link.
func Over(s *system.System, d Deps) *API {
	d.Topics, d.Produce, d.Consume, d.Delay, d.Redrive = s.Topics, s.Produce, s.Consume, s.Delay, s.Redrive
	d.Meta, d.IDs, d.Clock, d.Logger = s.Shared()
	return New(d)
}
