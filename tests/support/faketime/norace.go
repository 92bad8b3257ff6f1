//go:build !race

package faketime

// SerializeTimers does nothing without the race detector.
func SerializeTimers() (restore func()) { return func() {} }
