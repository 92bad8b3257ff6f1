package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/setting"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// declaration is an entry of the configuration file, with its settings parsed into flags.
type declaration struct {
	setting.Entry
	flags   *pflag.FlagSet
	sources setting.Sources
}

func declare(e setting.Entry) declaration {
	return declaration{e, pflag.NewFlagSet(e.Key, pflag.ContinueOnError), setting.Sources{}}
}

// locate prefixes err with the file and line of the setting that caused it, or else of the entry.
func (d declaration) locate(err error) error {
	switch {
	case err == nil, exit.CodeOf(err) == exit.Unavailable: // the file is not the cause
		return err
	case d.sources.Source(err) != "":
		return setting.WithKeys(d.flags, d.sources.Locate(err))
	}
	return setting.WithKeys(d.flags, d.Errorf("%s", exit.Line(err, "")))
}

// resource is a declared topic, queue, link, subscription, trigger or schedule.
type resource struct {
	declaration
	kind, name string
	deleted    bool
	// topics are the names of the topics and links that the entry refers to. subscription or schedule is set if the
	// entry declares only that part of a topic.
	topics                 []string
	subscription, schedule string
	// invalid is the reason why no server could create the resource. The entry may still be valid as an update.
	invalid error
	// missingDependency is set if the entry depends on something that the file does not declare, so that it is valid
	// only if the server's data has it.
	missingDependency error
	// inspect compares the resource on the server with the declared settings. It returns a KindNotFound error if the
	// resource does not exist.
	inspect                func(context.Context, apiClient) (resourceState, error)
	create, update, remove func(context.Context, apiClient) error
	// replace is used instead of update when only the server can detect a change, for example of a secret.
	replace func(context.Context, apiClient) (changed bool, err error)
	// allowed, if not nil, performs the validation that depends on the server's flags.
	allowed func(target.Options) error
}

// resourceState describes a resource on the server, compared with its declaration.
type resourceState struct {
	changes []string
	// counts are the resource's message counts, as log attributes.
	counts []any
	// affects, if not nil, describes what the pending change will end, break or leave behind.
	affects func() []string
}

// read sets the registered flags from the entry, validates its name, and returns the entries of the given sections.
func (r *resource) read(validate func(field, name string) error, sections ...string) (map[string][]setting.Entry, error) {
	r.flags.BoolVar(&r.deleted, "delete", false, "")
	children, err := r.sources.FromFile(r.flags, r.Entry, sections...)
	switch {
	case err != nil:
		return nil, err
	case r.deleted && len(r.sources)+len(children) > 1: // otherwise a line with too little indentation would delete the topic above it
		return nil, r.locate(exit.Usagef("--delete: must be the only setting of the %s %s", r.kind, r.name))
	}
	return children, r.locate(validate(r.kind, r.Key))
}

// resources returns the declared resources in the order in which to apply them. Each comes after the resources that it
// can refer to, and deletions come last, so that nothing is deleted if another entry is rejected.
func (a *app) resources(sections map[string][]setting.Entry) ([]*resource, error) {
	var names, parts []*resource
	for _, e := range sections["topics"] {
		topic, children, err := declaredTopic(e)
		if err != nil {
			return nil, err
		}
		names = append(names, topic)
		for _, e := range children["schedules"] {
			schedule, err := declaredSchedule(topic.name, e)
			if err != nil {
				return nil, err
			}
			parts = append(parts, schedule)
		}
		for _, e := range children["subscriptions"] {
			sub, err := a.declaredSubscription(topic.name, e)
			if err != nil {
				return nil, err
			}
			parts = append(parts, sub)
			if trigger, err := a.declaredTrigger(topic.name, e); err != nil {
				return nil, err
			} else if trigger != nil {
				parts = append(parts, trigger)
			}
		}
	}
	queues, err := declaredQueues(sections["queues"], sections["topics"])
	if err != nil {
		return nil, err
	}
	var links []*resource
	for _, e := range sections["links"] {
		link, err := declaredLink(e)
		if err != nil {
			return nil, err
		}
		links = append(links, link)
	}
	early, late := splitAtLinks(parts, links)
	var kept, deletions []*resource
	for _, r := range slices.Concat(names, queues, early, links, late) {
		if r.deleted {
			deletions = append(deletions, r)
		} else {
			kept = append(kept, r)
		}
	}
	slices.Reverse(deletions)
	return append(kept, deletions...), nil
}

// splitAtLinks separates the subscriptions, triggers and schedules that refer to a declared link (late) from the others
// (early). The early ones are applied before the links, so that a reload switches a link only when its new topic is
// ready for the link's consumers.
func splitAtLinks(parts, links []*resource) (early, late []*resource) {
	isLink, postponed := map[string]bool{}, map[string]bool{}
	for _, link := range links {
		isLink[link.name] = true
	}
	for _, r := range parts {
		// A trigger has the name of its subscription, and must follow it.
		if postponed[r.name] || slices.ContainsFunc(r.topics, func(name string) bool { return isLink[name] }) {
			postponed[r.name], late = true, append(late, r)
		} else {
			early = append(early, r)
		}
	}
	return early, late
}

func declaredTopic(e setting.Entry) (*resource, map[string][]setting.Entry, error) {
	r := &resource{declaration: declare(e), kind: "topic", name: e.Key, topics: []string{e.Key}}
	var f topicFlags
	f.register(r.flags, true)
	children, err := r.read(queue.ValidateTopicName, "subscriptions", "schedules")
	if err != nil {
		return nil, nil, err
	}
	config, _ := f.config(r.flags) // patch returns the same error
	patch, err := f.patch(r.flags)
	r.invalid = rest.ValidateTopic(&patch)
	r.inspect = func(ctx context.Context, c apiClient) (resourceState, error) {
		t, err := c.GetTopic(ctx, e.Key)
		if err != nil {
			return resourceState{}, err
		}
		state := resourceState{changes: r.differences("", asJSON(t.Config), asJSON(config)), counts: []any{"messages", t.Messages.Stored, "delayed", t.Messages.Delayed}}
		if r.deleted {
			state.affects = func() []string {
				lines := findDependents(ctx, c.Client, e.Key, dependentsTimeout).afterDelete()
				if n := t.Messages.Stored + t.Messages.Delayed; n > 0 {
					lines = append(lines, "its messages are deleted, read or not: "+units.Group(n))
				}
				return lines
			}
		}
		return state, nil
	}
	r.create = func(ctx context.Context, c apiClient) error { return errorOf(c.CreateTopic(ctx, e.Key, config)) }
	r.update = func(ctx context.Context, c apiClient) error { return errorOf(c.UpdateTopic(ctx, e.Key, patch)) }
	r.remove = func(ctx context.Context, c apiClient) error { return c.DeleteTopic(ctx, e.Key) }
	return r, children, r.locate(err)
}

func (a *app) declaredSubscription(topic string, e setting.Entry) (*resource, error) {
	r := &resource{declaration: declare(e), kind: "subscription", name: topic + "/" + e.Key, subscription: e.Key}
	var f subscriptionFlags
	f.register(r.flags)
	f.registerFixed(r.flags)
	if _, err := r.read(queue.ValidateSubscriptionName, "trigger"); err != nil {
		return nil, err
	}
	config, err := f.config(a, r.flags)
	r.invalid = rest.ValidateSubscription(&config)
	r.topics = []string{topic, f.deadLetter}
	// patchFor omits start, which does not move an existing subscription. It keeps a changed ordering, so that the
	// server rejects it.
	patchFor := func(sub *client.Subscription) client.SubscriptionConfig {
		patch := config
		if patch.Start = nil; optional(sub.Config.Ordering) == f.ordering {
			patch.Ordering = nil
		}
		return patch
	}
	r.inspect = func(ctx context.Context, c apiClient) (resourceState, error) {
		sub, err := c.GetSubscription(ctx, topic, e.Key)
		if err != nil {
			return resourceState{}, err
		}
		patch := patchFor(sub)
		if resolvesTo(ctx, c, f.deadLetter, optional(sub.Config.DeadLetterTopic)) {
			sub.Config.DeadLetterTopic = patch.DeadLetterTopic
		}
		sub.Config.Fair, sub.Config.MaxInFlightPerKey = cmp.Or(sub.Config.Fair, new(bool)), cmp.Or(sub.Config.MaxInFlightPerKey, new(int))
		sub.Config.Filter = cmp.Or(sub.Config.Filter, new(client.Filter))
		state := resourceState{changes: r.differences("", asJSON(sub.Config), asJSON(patch))}
		if st := sub.Status; st != nil {
			state.counts = []any{"messages", st.Ready + st.InFlight + st.Delayed}
		}
		return state, nil
	}
	r.create = func(ctx context.Context, c apiClient) error {
		return errorOf(c.CreateSubscription(ctx, topic, e.Key, config))
	}
	r.update = func(ctx context.Context, c apiClient) error {
		sub, err := c.GetSubscription(ctx, topic, e.Key)
		if err != nil {
			return err
		}
		return errorOf(c.UpdateSubscription(ctx, topic, e.Key, patchFor(sub)))
	}
	r.remove = func(ctx context.Context, c apiClient) error { return c.DeleteSubscription(ctx, topic, e.Key) }
	return r, r.locate(err)
}

// declaredTrigger reads the trigger of a declared subscription. It returns nil if there is none.
func (a *app) declaredTrigger(topic string, sub setting.Entry) (*resource, error) {
	e, ok := sub.Child("trigger")
	if !ok {
		return nil, nil
	}
	r := &resource{declaration: declare(e), kind: "trigger", name: topic + "/" + sub.Key, topics: []string{topic}, subscription: sub.Key}
	var f triggerFlags
	f.register(r.flags)
	r.inspect = func(ctx context.Context, c apiClient) (resourceState, error) {
		return resourceState{}, errorOf(c.GetTrigger(ctx, topic, sub.Key))
	}
	r.remove = func(ctx context.Context, c apiClient) error { return c.DeleteTrigger(ctx, topic, sub.Key) }
	if _, err := r.read(queue.ValidateSubscriptionName); err != nil || r.deleted {
		return r, err
	}
	config, err := f.config(a)
	if err != nil {
		return nil, r.locate(err)
	}
	r.replace = func(ctx context.Context, c apiClient) (bool, error) {
		previous, err := c.GetTrigger(ctx, topic, sub.Key)
		if err != nil {
			return false, err
		}
		updated, err := c.SetTrigger(ctx, topic, sub.Key, config)
		return err == nil && updated.ModifiedAt != previous.ModifiedAt, f.flagError(err)
	}
	r.create = func(ctx context.Context, c apiClient) error {
		return f.flagError(errorOf(c.SetTrigger(ctx, topic, sub.Key, config)))
	}
	r.allowed = func(o target.Options) error {
		normal, err := trigger.Normalize(rest.TriggerConfig(&config))
		if err == nil {
			_, err = target.New(o).Target(normal)
		}
		return f.flagError(err)
	}
	return r, nil
}

// declaredSchedule reads a schedule of a topic. Setting a schedule keeps its next occurrence unless the timing changes,
// so a start or reload neither repeats nor skips an occurrence.
func declaredSchedule(topic string, e setting.Entry) (*resource, error) {
	r := &resource{declaration: declare(e), kind: "schedule", name: topic + "/" + e.Key, topics: []string{topic}, schedule: e.Key}
	var f scheduleFlags
	f.register(r.flags)
	cron := r.flags.String("cron", "", "")
	r.inspect = func(ctx context.Context, c apiClient) (resourceState, error) {
		return resourceState{}, errorOf(c.GetSchedule(ctx, topic, e.Key))
	}
	r.remove = func(ctx context.Context, c apiClient) error { return c.DeleteSchedule(ctx, topic, e.Key) }
	if _, err := r.read(queue.ValidateSubscriptionName); err != nil || r.deleted {
		return r, err
	}
	if r.flags.Changed("cron") == r.flags.Changed("interval") {
		return nil, r.locate(exit.Usagef("needs either cron or interval"))
	}
	config, err := f.config(ifSet(r.flags, "cron", cron))
	r.create = func(ctx context.Context, c apiClient) error { return errorOf(c.SetSchedule(ctx, topic, e.Key, config)) }
	// The server normalizes the timing, so compare its responses. No details are reported, to keep the message out of
	// the log.
	r.replace = func(ctx context.Context, c apiClient) (bool, error) {
		previous, err := c.GetSchedule(ctx, topic, e.Key)
		if err != nil {
			return false, err
		}
		updated, err := c.SetSchedule(ctx, topic, e.Key, config)
		return err == nil && !reflect.DeepEqual(updated.ScheduleConfig, previous.ScheduleConfig), err
	}
	return r, r.locate(err)
}

func declaredLink(e setting.Entry) (*resource, error) {
	r := &resource{declaration: declare(e), kind: "link", name: e.Key}
	target := r.flags.String("target", "", "")
	_, err := r.read(queue.ValidateTopicName)
	r.topics = []string{e.Key, *target}
	if err == nil && !r.deleted {
		err = r.locate(queue.ValidateTopicName("target", *target))
	}
	r.inspect = func(ctx context.Context, c apiClient) (resourceState, error) {
		link, err := c.GetLink(ctx, e.Key)
		if err != nil || r.deleted || resolvesTo(ctx, c, *target, link.Target) {
			return resourceState{}, err
		}
		state := resourceState{changes: r.differences("target", link.Target, *target)}
		if !link.Dangling {
			state.affects = func() []string {
				return findDependents(ctx, c.Client, link.Target, dependentsTimeout).afterSwitch(ctx, c.Client, *target)
			}
		}
		return state, nil
	}
	r.create = func(ctx context.Context, c apiClient) error { return errorOf(c.SetLink(ctx, e.Key, *target)) }
	r.update = r.create
	r.remove = func(ctx context.Context, c apiClient) error { return c.DeleteLink(ctx, e.Key) }
	return r, err
}

func errorOf[T any](_ T, err error) error { return err }

// asJSON converts a config to generic JSON values, which drops the settings that are not set.
func asJSON(config any) (tree any) {
	text, _ := json.Marshal(config)
	_ = json.Unmarshal(text, &tree)
	return tree
}

// differences returns a line with the current and the wanted value for each setting under field that differs.
func (r *resource) differences(field string, have, want any) (changes []string) {
	if wanted, isObject := want.(map[string]any); isObject && field != "filter" { // a filter is replaced as a whole
		had, _ := have.(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(wanted)) {
			changes = append(changes, r.differences(strings.TrimPrefix(field+"."+name, "."), had[name], wanted[name])...)
		}
		return changes
	}
	if reflect.DeepEqual(have, want) {
		return nil
	}
	key := setting.Key(field)
	if name, ok := strings.CutPrefix(field, "attributes."); ok {
		key = "attribute " + name
	}
	return []string{fmt.Sprintf("%s: %s -> %s", key, r.valueText(key, have), r.valueText(key, want))}
}

// valueText formats an API value as it would be written in the file.
func (r *resource) valueText(key string, value any) string {
	number, isNumber := value.(float64)
	switch f := r.flags.Lookup(key); {
	case value == nil || value == "":
		return "none"
	case key == "filter":
		text, _ := json.Marshal(value)
		return string(text)
	case !isNumber:
		return fmt.Sprint(value)
	case f != nil && number > 0:
		if _, isDuration := f.Value.(*units.Duration); isDuration {
			return retentionPeriod(&number)
		}
	}
	return queue.Plain(number)
}

// resolvesTo reports whether name is the topic's name or a link to the topic. The server stores only the topic's name.
func resolvesTo(ctx context.Context, c apiClient, name, topic string) bool {
	if name == topic || name == "" {
		return name == topic
	}
	t, err := c.GetTopic(ctx, name)
	return err == nil && t.Name == topic
}

// declaredTokens reads the file's tokens. single is the unrestricted token of --token-file or SPILLWAY_TOKEN, if any.
func (a *app) declaredTokens(entries []setting.Entry, single string) (tokens []rest.Token, _ error) {
	owners := map[string]string{single: "--token-file or " + envToken}
	for _, e := range entries {
		d, t := declare(e), rest.Token{Name: e.Key}
		file, variable := d.flags.String("token-file", "", "`file`"), d.flags.String("token-env", "", "")
		rights := d.flags.StringSlice("rights", nil, "")
		d.flags.StringSliceVar(&t.Prefixes, "prefixes", nil, "")
		d.flags.StringSliceVar(&t.Commands, "commands", nil, "")
		d.flags.StringSliceVar(&t.Functions, "functions", nil, "")
		d.flags.StringSliceVar(&t.Webhooks, "webhooks", nil, "")
		if _, err := d.sources.FromFile(d.flags, e); err != nil {
			return nil, err
		}
		for _, right := range *rights {
			t.Rights = append(t.Rights, rest.Right(right))
		}
		err := t.Validate()
		switch {
		case err != nil:
		case d.sources["prefixes"] != "" && len(t.Prefixes) == 0:
			err = exit.Usagef("--prefixes: is empty; omit it to allow all topics")
		case d.sources["webhooks"] != "" && len(t.Webhooks) == 0:
			err = exit.Usagef("--webhooks: is empty; omit it to allow all webhooks")
		case (*file == "") == (*variable == ""):
			err = exit.Usagef("needs either token-file or token-env")
		case *file != "":
			t.Secret, err = readToken(*file)
		default:
			// Errors omit the variable's name, because the user may have written the secret in its place.
			if value, set := a.LookupEnv(*variable); !set {
				err = exit.Usagef("--token-env: the named variable is not set")
			} else if t.Secret, err = checkToken(value); err != nil {
				err = exit.Usagef("--token-env: the named variable: %w", err)
			}
		}
		if owner, taken := owners[t.Secret]; err == nil && taken {
			err = exit.Usagef("has the same secret as %s", owner)
		}
		if err != nil {
			return nil, d.locate(err)
		}
		owners[t.Secret], tokens = t.Name, append(tokens, t)
	}
	return tokens, nil
}
