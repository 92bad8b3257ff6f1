package system

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ServeCall is the ownership.Handler of the system. The transport must have verified that the call comes from another
// server of the deployment.
func (s *System) ServeCall(ctx context.Context, method ownership.Method, request []byte) ([]byte, error) {
	switch method {
	case ownership.MethodAppend:
		return s.Produce.ServeAppend(ctx, request)
	case ownership.MethodClaim:
		return s.Consume.ServeClaim(ctx, request)
	case ownership.MethodAck:
		return s.Consume.ServeAck(ctx, request)
	case ownership.MethodEndWait:
		s.Consume.ServeEndWait(request)
		return nil, nil
	case ownership.MethodPing:
		return nil, nil
	default:
		return nil, queue.Invalid("method", nil, "is not supported by this version")
	}
}
