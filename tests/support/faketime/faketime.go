package faketime

import (
	"testing"
	"testing/synctest"
)

// Test replaces [synctest.Test].
func Test(t *testing.T, f func(*testing.T)) {
	t.Helper()
	defer SerializeTimers()()
	synctest.Test(t, f) //nolint:forbidigo // this is the wrapper
}
