package watchdog

import "errors"

// Client has no function on Windows.
type Client struct{}

// New returns nil.
func New(string) *Client { return nil }

// Run returns errors.ErrUnsupported.
func Run() error { return errors.ErrUnsupported }

// Prepare does nothing.
func (*Client) Prepare() {}

// Watch does nothing.
func (*Client) Watch(int) {}

// Terminated does nothing.
func (*Client) Terminated(int) {}

// Forget does nothing.
func (*Client) Forget(int) {}
