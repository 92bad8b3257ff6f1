// Package accessaudit writes tokens and SQS keys, and their changes, to the audit trail. Servers and the function sqs share it,
// so that their lines are the same.
//
// Secrets are only compared, and never logged. Nothing is stored, so a process cannot see what changed before it started.
package accessaudit

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/auditlog"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
)

// UnnamedToken stands for the top-level token-file or SPILLWAY_TOKEN in the log.
const UnnamedToken = "(unnamed)"

// Access is the tokens and keys that a process accepts.
type Access struct {
	// Token is the secret of UnnamedToken, if there is one.
	Token  string
	Tokens []rest.Token
	Keys   sqsauth.Keys
}

// credential is a token or an SQS key, as the audit trail sees it.
type credential struct {
	// secret is only compared, and never logged.
	secret      string
	permissions map[string]string
}

// LogLoaded logs the tokens and keys of a start. They may have changed while no process was running.
func LogLoaded(ctx context.Context, logger *slog.Logger, access Access) {
	logDifferences(ctx, logger, "loaded", Access{}, access)
}

// LogChanges logs one line for each token and key that was added, removed or changed.
func LogChanges(ctx context.Context, logger *slog.Logger, before, after Access) {
	logDifferences(ctx, logger, "added", before, after)
}

func logDifferences(ctx context.Context, logger *slog.Logger, newAction string, before, after Access) {
	ctx = auditlog.Mark(ctx)
	compare := func(kind string, previous, current map[string]credential) {
		all := maps.Clone(previous)
		maps.Copy(all, current)
		for _, name := range slices.Sorted(maps.Keys(all)) {
			old, existed := previous[name]
			next, exists := current[name]
			action, args := "changed", []any{kind, name}
			switch {
			case !existed:
				action = newAction
			case !exists:
				action = "removed"
			case old.secret != next.secret:
				args = append(args, "replaced", true)
			case maps.Equal(old.permissions, next.permissions):
				continue
			}
			logger.InfoContext(ctx, "access: "+action, append(args, old.differences("old", next), next.differences("new", old))...)
		}
	}
	compare("token", tokenCredentials(before), tokenCredentials(after))
	shared := sharedNames(before.Keys, after.Keys)
	compare("key", keyCredentials(before.Keys, shared), keyCredentials(after.Keys, shared))
}

// differences returns a group with the permissions of c that differ from those of other.
func (c credential) differences(group string, other credential) slog.Attr {
	var args []any
	for _, field := range slices.Sorted(maps.Keys(c.permissions)) {
		if value := c.permissions[field]; value != other.permissions[field] {
			args = append(args, field, value)
		}
	}
	return slog.Group(group, args...)
}

func tokenCredentials(access Access) map[string]credential {
	all := make(map[string]credential)
	if access.Token != "" {
		all[UnnamedToken] = credential{access.Token, map[string]string{"rights": "all"}}
	}
	for i := range access.Tokens {
		t := &access.Tokens[i]
		all[t.Name] = credential{t.Secret, permissionsOf(t)}
	}
	return all
}

// keyCredentials returns the keys by name. The ID, which is no secret, tells apart those with a shared name.
func keyCredentials(keys sqsauth.Keys, shared map[string]bool) map[string]credential {
	all := make(map[string]credential)
	for id, key := range keys {
		name := key.Name
		if shared[name] {
			name += "/" + id
		}
		all[name] = credential{id + "/" + key.Secret, permissionsOf(key)}
	}
	return all
}

// sharedNames returns the names that several keys of one file have.
func sharedNames(files ...sqsauth.Keys) map[string]bool {
	shared := make(map[string]bool)
	for _, keys := range files {
		seen := make(map[string]bool)
		for _, key := range keys {
			shared[key.Name] = shared[key.Name] || seen[key.Name]
			seen[key.Name] = true
		}
	}
	return shared
}

// permissionsOf returns what a token may do, under the keys of the configuration file. Lists are sorted, because their
// order has no effect.
func permissionsOf(t *rest.Token) map[string]string {
	lists := map[string][]string{"prefixes": t.Prefixes, "commands": t.Commands, "functions": t.Functions, "webhooks": t.Webhooks}
	for _, right := range t.Rights {
		lists["rights"] = append(lists["rights"], string(right))
	}
	for _, g := range t.Grants {
		patterns := slices.Clone(g.Names)
		for _, prefix := range g.Prefixes {
			patterns = append(patterns, prefix+"*")
		}
		if len(patterns) == 0 {
			patterns = []string{"*"}
		}
		for _, right := range g.Rights {
			field := "grants." + string(right)
			lists[field] = append(lists[field], patterns...)
		}
	}
	permissions := make(map[string]string)
	for field, list := range lists {
		if len(list) > 0 {
			permissions[field] = strings.Join(slices.Sorted(slices.Values(list)), ",")
		}
	}
	if t.MaxTopics != 0 {
		permissions["max-topics"] = strconv.Itoa(t.MaxTopics)
	}
	return permissions
}

// KeyLogger returns a function for sqsauth.Rotating.OnLoad.
func KeyLogger(logger *slog.Logger) func(context.Context, sqsauth.Keys) {
	var previous Access
	action := "loaded"
	return func(ctx context.Context, keys sqsauth.Keys) {
		logDifferences(ctx, logger, action, previous, Access{Keys: keys})
		previous, action = Access{Keys: keys}, "added"
	}
}
