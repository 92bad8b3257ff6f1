//go:build !linux && !darwin

package client

import "context"

// withSmallSendQueue returns ctx, because this system cannot limit the unsent bytes of a socket.
func withSmallSendQueue(ctx context.Context) context.Context { return ctx }
