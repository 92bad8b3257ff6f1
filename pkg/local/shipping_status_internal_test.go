package local

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/bucketbackup"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func TestOnlyUnlimitedCallersSeeTheErrorsOfTheBucket(t *testing.T) {
	failure := errors.New("store.internal is down")
	status := bucketbackup.Status{Lag: time.Hour, LastShipped: 1, Err: failure, CleanupErr: failure, DamagedObjects: 1}
	for scope, want := range map[record.Scope]int{"": 2, "shop.": 0} {
		problems := backupProblems(status, scope)
		if got := strings.Count(fmt.Sprint(problems), "store.internal"); got != want || len(problems) != 3 || problems[1].Code != wire.ProblemBackupIncomplete {
			t.Errorf("scope %q: got %+v, want three problems, of which %d name the store", scope, problems, want)
		}
	}
}
