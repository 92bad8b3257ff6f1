// Package topiccmd implements the commands that manage topics and what belongs to them: subscriptions, triggers, links,
// schedules, reader groups and segments. They use only the HTTP API.
//
// A command that can lose messages is wrapped with app.Env.Destructive, which adds --dry-run and the confirmation.
package topiccmd
