package deploy_test

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/deploy"
)

const (
	createRoleDenied = "User: alice is not authorized to perform: iam:CreateRole"
	undeployCommand  = "spillway undeploy --delete-data --stack NAME --region eu-west-1"
)

// create creates everything that a self-test does.
func (f *fakeTemporary) create(ctx context.Context) error {
	if err := f.Deploy(ctx); err != nil {
		return err
	}
	if _, err := f.Function(ctx); err != nil {
		return err
	}
	_, err := f.LimitedRole(ctx, []string{"GET/v1/topics/limited"})
	return err
}

// mustLeave removes the deployment, and expects one leftover with the reason and the command.
func (f *fakeTemporary) mustLeave(t *testing.T, reason, command string) deploy.Leftover {
	t.Helper()
	left := f.Remove(t.Context())
	if len(left) != 1 || !strings.Contains(left[0].Err.Error(), reason) || left[0].Command != strings.ReplaceAll(command, "NAME", f.Name) {
		t.Fatalf("got the leftovers %v, want one with %q and %q", left, reason, command)
	}
	return left[0]
}

// mustUndeploy does what undeployCommand does, and expects an empty account.
func (f *fakeTemporary) mustUndeploy(t *testing.T) {
	t.Helper()
	f.denied = nil
	if _, err := f.deployer.Destroy(t.Context(), f.Name, func(context.Context, string) error { return nil }); err != nil || f.existing() != "" {
		t.Errorf("the cleanup command left %q: %v", f.existing(), err)
	}
}

func TestTemporaryCreationFails(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		prepare func(*fakeTemporary)
		text    string
		is      error
	}{
		"keys roll back":        {func(f *fakeTemporary) { f.keys.fail = "quota exceeded" }, "quota exceeded", nil},
		"deployment rolls back": {func(f *fakeTemporary) { f.main.fail = createRoleDenied }, "iam:CreateRole", nil},
		"role rolls back":       {func(f *fakeTemporary) { f.role.fail = "malformed policy" }, "malformed policy", nil},
		"CreateRole denied":     {func(f *fakeTemporary) { f.role.fail = createRoleDenied }, "iam:CreateRole", deploy.ErrCannotCreateRole},
		"AssumeRole denied":     {func(f *fakeTemporary) { f.denied = []string{"AssumeRole"} }, "may not assume", deploy.ErrCannotAssume},
	} {
		f := newFakeTemporary(t)
		c.prepare(f)
		err := f.create(t.Context())
		if err == nil || !strings.Contains(err.Error(), c.text) {
			t.Errorf("%s: got %v, want %q", name, err, c.text)
		}
		for _, denial := range []error{deploy.ErrCannotCreateRole, deploy.ErrCannotAssume} {
			if errors.Is(err, denial) != errors.Is(c.is, denial) {
				t.Errorf("%s: got %v, want the denial %v", name, err, c.is)
			}
		}
		if left := f.Remove(t.Context()); len(left) > 0 || f.existing() != "" {
			t.Errorf("%s: the removal left %q and reported %v", name, f.existing(), left)
		}
	}
}

// Whichever request Ctrl-C interrupts, nothing is left, whether the request takes effect before or after the removal.
func TestTemporaryInterrupted(t *testing.T) {
	t.Parallel()
	for n := 0; ; n++ {
		f, at, late, calls := newFakeTemporary(t), n/2+1, n%2 == 1, 0
		ctx, cancel := context.WithCancel(t.Context())
		f.onCall = func() {
			calls++
			if calls == at {
				cancel()
			}
		}
		err := f.create(ctx)
		cancel()
		if calls < at && err == nil {
			return // every request has been interrupted once
		}
		if !errors.Is(err, context.Canceled) {
			t.Fatalf("call %d: got %v, want the cancellation", at, err)
		}
		var left []deploy.Leftover
		steps := append(slices.Clone(f.abandoned), func() { left = f.Remove(t.Context()) })
		if late {
			slices.Reverse(steps)
		}
		for _, step := range steps {
			step()
		}
		if len(left) > 0 || f.existing() != "" {
			t.Errorf("call %d, late %t: the removal left %q and reported %v", at, late, f.existing(), left)
		}
	}
}

// A failed step does not stop the others, and the leftover names exactly what still exists.
func TestTemporaryRemovalFails(t *testing.T) {
	t.Parallel()
	for call, command := range map[string]string{
		"DeleteStack-role":     "aws cloudformation delete-stack --stack-name NAME-role --region eu-west-1",
		"DeleteStack-function": "aws cloudformation delete-stack --stack-name NAME-function --region eu-west-1",
		"DeleteTable":          undeployCommand,
		"DELETE":               undeployCommand,
		"DeleteStack":          undeployCommand,
		"DELETE-code":          "aws s3 rb --force s3://NAME-code --region eu-west-1",
		"DeleteStack-keys":     "aws cloudformation delete-stack --stack-name NAME-keys --region eu-west-1",
	} {
		t.Run(call, func(t *testing.T) {
			f := newFakeTemporary(t)
			if err := f.create(t.Context()); err != nil {
				t.Fatal(err)
			}
			f.denied = []string{call}
			if left := f.mustLeave(t, "AccessDenied", command); left.Resources != f.existing() {
				t.Errorf("reported %q, but %q is left", left.Resources, f.existing())
			}
			if command == undeployCommand {
				f.mustUndeploy(t)
			}
		})
	}
}

// The cleanup command also works for a stack that never got its outputs.
func TestTemporaryRemovalFailsAfterRollback(t *testing.T) {
	t.Parallel()
	for _, status := range []string{"ROLLBACK_COMPLETE", "ROLLBACK_FAILED", "DELETE_FAILED"} {
		t.Run(status, func(t *testing.T) {
			f := newFakeTemporary(t)
			f.main.fail = createRoleDenied
			if err := f.create(t.Context()); err == nil {
				t.Fatal("the creation succeeded")
			}
			f.main.stack.status, f.denied = status, []string{"DeleteTable"}
			f.mustLeave(t, "AccessDenied", undeployCommand)
			f.mustUndeploy(t)
		})
	}
}

// Some organizations turn on termination protection for every new stack.
func TestTemporaryTerminationProtection(t *testing.T) {
	t.Parallel()
	f := newFakeTemporary(t)
	if err := f.create(t.Context()); err != nil {
		t.Fatal(err)
	}
	f.main.stack.protected = true
	f.mustLeave(t, "--no-enable-termination-protection --stack-name "+f.Name, undeployCommand)
	if !slices.Equal(f.store.left, newFakeStore().left) {
		t.Errorf("only %v is left of the protected stack's data", f.store.left)
	}
	f.main.stack.protected = false
	f.mustUndeploy(t)
}

// A temporary deployment makes the calls of deploy and of undeploy --delete-data. Each is throttled once.
func TestEveryCallWaitsOutThrottling(t *testing.T) {
	t.Parallel()
	f := newFakeTemporary(t)
	f.throttles, f.requests = true, 0
	if err := f.create(t.Context()); err != nil {
		t.Fatal(err)
	}
	f.store.left = append(f.store.left, "SlowDown") // for one object of a deletion
	if left := f.Remove(t.Context()); len(left) > 0 || f.existing() != "" || f.store.has("SlowDown") {
		t.Errorf("the removal left %q and reported %v", f.existing(), left)
	}
}

func TestTemporaryRolesHaveThePermissionsBoundary(t *testing.T) {
	t.Parallel()
	const boundary = "arn:aws:iam::123456789012:policy/Boundary"
	for _, want := range []string{boundary, ""} {
		f := newFakeTemporaryWith(t, map[string]string{"permissionsBoundary": want})
		if err := f.create(t.Context()); err != nil {
			t.Fatal(err)
		}
		roles := 0
		for _, text := range f.templates {
			var template struct {
				Resources map[string]struct {
					Type       string
					Properties struct{ PermissionsBoundary string }
				}
			}
			if err := json.Unmarshal([]byte(text), &template); err != nil {
				t.Fatalf("%s: %v", text, err)
			}
			for _, r := range template.Resources {
				if r.Type == "AWS::IAM::Role" && r.Properties.PermissionsBoundary == want {
					roles++
				}
			}
		}
		if all := strings.Count(strings.Join(f.templates, ""), "AWS::IAM::Role"); roles != all || all == 0 {
			t.Errorf("%d of %d roles have the boundary %q", roles, all, want)
		}
	}
}
