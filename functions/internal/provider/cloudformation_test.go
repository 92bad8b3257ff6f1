package provider_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/config/stacks"
	"github.com/spillway-mq/spillway/internal/store/meta"
)

// template has the properties of each resource, by logical ID.
type template map[string]map[string]any

// declaring returns the properties of a resource. Each of flags is set to true.
func declaring(declarations any, flags ...string) map[string]any {
	properties := map[string]any{"ServiceToken": "arn", "Declarations": declarations}
	for _, name := range flags {
		properties[name] = "true"
	}
	return properties
}

// instance is a resource as CloudFormation knows it.
type instance struct {
	physicalID string
	properties map[string]any
}

// stack sends events in the order that CloudFormation documents.
type stack struct {
	*deployment
	name      string
	resources map[string]instance
	// generation counts the stacks that have had this name.
	generation int
	// retain skips the cleanup of replaced versions after a success, as UpdateReplacePolicy: Retain does. repeat sends each event twice.
	retain, repeat bool
	// handle delivers an event. order arranges logical IDs, which have no dependencies.
	handle  func(stacks.Event) (stacks.Result, error)
	order   func([]string)
	notices []string
}

func (d *deployment) stack(name string) *stack {
	return &stack{deployment: d, name: name, resources: map[string]instance{}, generation: 1, handle: d.invoke, order: func([]string) {}}
}

func (d *deployment) invoke(e stacks.Event) (stacks.Result, error) {
	defer time.Sleep(3 * time.Second) // for the cache of the administrator's API
	return d.start(d.deps.Meta).Handle(d.t.Context(), e)
}

func (s *stack) event(kind, logicalID string, i instance) stacks.Event {
	return stacks.Event{
		RequestType: kind, StackID: fmt.Sprintf("arn:aws:cloudformation:eu-west-1:111122223333:stack/%s/%d", s.name, s.generation),
		RequestID: time.Now().String(), LogicalResourceID: logicalID, PhysicalResourceID: i.physicalID, ResourceProperties: i.properties,
	}
}

func (s *stack) deliver(kind, logicalID string, i instance, old map[string]any) (physicalID string, _ error) {
	s.t.Helper()
	e := s.event(kind, logicalID, i)
	e.OldResourceProperties = old
	result, err := s.handle(e)
	if s.repeat && err == nil {
		if again, err := s.invoke(e); err != nil || again.Version != result.Version {
			s.t.Fatalf("a repeated %s returns %q and %v, want %q", kind, again.Version, err, result.Version)
		}
	}
	s.notices = append(s.notices, result.Notices...)
	return cmp.Or(result.Version, i.physicalID, "made-up-by-cloudformation"), err
}

// mustDeliver sends an event of a cleanup or rollback. Lambda repeats it if the process stops.
func (s *stack) mustDeliver(kind, logicalID string, i instance, old map[string]any) {
	s.t.Helper()
	id, err := s.deliver(kind, logicalID, i, old)
	for errors.Is(err, errStopped) {
		id, err = s.deliver(kind, logicalID, i, old)
	}
	if err != nil || id != i.physicalID {
		s.t.Fatalf("%s of %s returns %q and %v", kind, i.physicalID, id, err)
	}
}

func ordered[V any](s *stack, m map[string]V) []string {
	ids := slices.Sorted(maps.Keys(m))
	s.order(ids)
	return ids
}

// attempt is a deployment whose outcome is open.
type attempt struct {
	*stack
	template template
	touched  map[string]instance
	err      error
}

// begin creates and updates the resources until one fails.
func (s *stack) begin(t template) *attempt {
	s.t.Helper()
	s.notices = nil
	a := &attempt{stack: s, template: t, touched: map[string]instance{}}
	for _, id := range ordered(s, t) {
		old, exists := s.resources[id]
		if a.err != nil || reflect.DeepEqual(old.properties, t[id]) {
			continue
		}
		next := instance{old.physicalID, t[id]}
		next.physicalID, a.err = s.deliver(map[bool]string{false: "Create", true: "Update"}[exists], id, next, old.properties)
		a.touched[id] = next
	}
	return a
}

func (a *attempt) succeed() (notices string) {
	a.t.Helper()
	a.must(a.err)
	for _, id := range ordered(a.stack, a.resources) {
		old := a.resources[id]
		if next, touched := a.touched[id]; a.template[id] == nil || touched && next.physicalID != old.physicalID && !a.retain {
			a.mustDeliver("Delete", id, old, nil)
			delete(a.resources, id)
		}
	}
	maps.Copy(a.resources, a.touched)
	return a.end()
}

func (a *attempt) rollBack() (notices string) {
	a.t.Helper()
	for _, id := range ordered(a.stack, a.touched) {
		if a.touched[id].physicalID == a.resources[id].physicalID {
			a.mustDeliver("Update", id, a.resources[id], a.touched[id].properties)
		}
	}
	for _, id := range ordered(a.stack, a.touched) {
		if a.touched[id].physicalID != a.resources[id].physicalID {
			a.mustDeliver("Delete", id, a.touched[id], nil)
		}
	}
	return a.end()
}

func (a *attempt) end() (notices string) {
	if len(a.resources) == 0 {
		a.generation++
	}
	return strings.Join(a.notices, "\n")
}

// resource is a stack with one resource.
type resource struct {
	*stack
	id string
	// extra has the properties besides Declarations.
	extra map[string]any
	// interrupted is a creation that has neither been repeated nor rolled back.
	interrupted *attempt
}

func (d *deployment) resource(stack, id string, flags ...string) *resource {
	return &resource{stack: d.stack(stack), id: id, extra: declaring(nil, flags...)}
}

// with returns an empty template if declarations is nil.
func (r *resource) with(declarations any) template {
	if declarations == nil {
		return nil
	}
	properties := maps.Clone(r.extra)
	properties["Declarations"] = declarations
	return template{r.id: properties}
}

func (r *resource) try(declarations any) (notices string, _ error) {
	r.t.Helper()
	r.interrupted = nil
	a := r.begin(r.with(declarations))
	if a.err != nil {
		return a.rollBack(), a.err
	}
	return a.succeed(), nil
}

func (r *resource) apply(declarations any) (notices string) {
	r.t.Helper()
	notices, err := r.try(declarations)
	r.must(err)
	return notices
}

// fail applies the declarations in a deployment that fails later.
func (r *resource) fail(declarations any) (notices string) {
	r.t.Helper()
	a := r.begin(r.with(declarations))
	r.must(a.err)
	return a.rollBack()
}

func (r *resource) remove() (notices string) {
	r.t.Helper()
	if r.interrupted != nil {
		return r.interrupted.rollBack()
	}
	return r.apply(nil)
}

// interrupt creates or deletes the resource with a process that stops after n writes, and reports whether it has finished before that.
func (r *resource) interrupt(n int64, declarations any) (finished bool) {
	r.t.Helper()
	stopped := r.stopAfter(n)
	if declarations == nil {
		r.remove()
	} else {
		r.interrupted = r.begin(r.with(declarations))
	}
	r.handle = r.invoke
	return !*stopped
}

var errStopped = errors.New("the process has stopped")

// stopAfter stops the process that handles an event once the stack's events have made n more writes.
func (s *stack) stopAfter(n int64) (stopped *bool) {
	stopped, store := new(bool), &stoppingStore{Store: s.deps.Meta}
	store.left.Store(n)
	s.handle = func(e stacks.Event) (stacks.Result, error) {
		defer time.Sleep(3 * time.Second)
		ctx, cancel := context.WithCancel(s.t.Context())
		defer cancel()
		store.fail = func() error {
			cancel()
			return meta.Canceled(ctx, "write")
		}
		result, err := s.start(store).Handle(ctx, e)
		if ctx.Err() != nil {
			*stopped, s.handle = true, s.invoke
			return stacks.Result{}, errStopped
		}
		return result, err
	}
	return stopped
}

// stoppingStore lets a number of writes take effect, and then calls fail.
type stoppingStore struct {
	meta.Store
	left atomic.Int64
	// fail returns the error of each later write.
	fail func() error
}

func (s *stoppingStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if s.left.Add(-1) < 0 {
		if err := s.fail(); err != nil {
			return meta.Result{}, err
		}
	}
	return s.Store.Apply(ctx, op)
}

func (s *stoppingStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if s.left.Add(-1) < 0 {
		if err := s.fail(); err != nil {
			return nil, err
		}
	}
	return s.Store.Transact(ctx, ops)
}
