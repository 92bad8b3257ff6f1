package restore_test

import (
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/restore"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// useKey gives the stack a KMS key, which its bucket then demands. A user's own app publishes no settings.
func (a *account) useKey(key string, isOwnApp bool) {
	a.kmsKey, a.stack.settings = key, `{"kmsKey":"`+key+`"}`
	if isOwnApp {
		a.stack.parameters, a.stack.settings = nil, ""
	}
}

func TestRestoreNamesTheKeyOfTheStack(t *testing.T) {
	in := newIncident(t)
	in.useKey("arn:key", false)
	in.wantRestored(in.mustRestore(restore.Options{Time: in.at}))
}

func TestTopicRestoreNamesTheKeyOfTheStack(t *testing.T) {
	in := newIncident(t)
	in.useKey("arn:key", false)
	_, err := in.restoreTopic(in.restorer(nil), orders)
	must(t, err)
}

func TestCancelNamesAKeyThatHasChangedDuringTheRestore(t *testing.T) {
	in := newIncident(t)
	in.useKey("arn:key", true)
	_, err := in.restore(restore.Options{Time: in.at})
	wantError(t, err, queue.KindConflict, "is ready")
	in.useKey("arn:next", true)
	_, err = in.restorer(nil).Cancel(t.Context(), confirmed(restore.Options{}))
	must(t, err)
}
