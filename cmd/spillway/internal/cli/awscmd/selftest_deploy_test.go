package awscmd

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/deploy"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/selftest"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
)

// When the other checks pass, a leftover or a faulty role fails the self-test, but a right that the caller lacks does not.
func TestSelftestDeployExitCode(t *testing.T) {
	t.Parallel()
	leftovers := removalResult([]deploy.Leftover{
		{Resources: "stack s", Command: "undeploy s", Err: errors.New("protected")},
		{Resources: "bucket b", Command: "rb b", Err: errors.New("denied")},
	})
	for _, c := range []struct {
		result selftest.Result
		code   exit.Code
		want   string
	}{
		{removalResult(nil), exit.OK, "pass +removal"},
		{leftovers, exit.Failure, `stack s may be left \(protected\); bucket b may be left \(denied\)\s+fix: undeploy s; rb b`},
		{limitedRoleResult(t.Context(), deploy.ErrCannotAssume), exit.OK, "not checked +limited role.*\n.*sts:AssumeRole"},
		{limitedRoleResult(t.Context(), fmt.Errorf("%w: denied", deploy.ErrCannotCreateRole)), exit.OK, "not checked +limited role.*\n.*iam:CreateRole"},
		{limitedRoleResult(t.Context(), errors.New("allowed another topic")), exit.Failure, "fail +limited role"},
	} {
		var stdout strings.Builder
		env := &app.Env{
			Stdout: &stdout, LookupEnv: func(string) (string, bool) { return "", false },
			Globals: app.Globals{Output: app.OutputTable, Timeout: units.NewDuration(time.Second)},
		}
		err := printSelftest(t.Context(), env, &selftest.Report{Results: []selftest.Result{{Check: "produce", Status: selftest.Pass}, c.result}})
		if exit.CodeOf(err) != c.code || !regexp.MustCompile(c.want).MatchString(stdout.String()) {
			t.Errorf("got %v, want exit code %d and %q in:\n%s", err, c.code, c.want, &stdout)
		}
	}
}
