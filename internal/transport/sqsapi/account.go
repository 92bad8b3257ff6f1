package sqsapi

import (
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// AccountPolicy says what happens to a request whose URL or ARN has another account than the server. A server has only
// one set of queues and topics, so such a request cannot reach the resource that its sender may have in mind.
type AccountPolicy uint8

const (
	// WarnOfOtherAccounts serves the request with the local resource of that name, and logs a warning.
	WarnOfOtherAccounts AccountPolicy = iota
	// RefuseOtherAccounts refuses the request, and logs a warning.
	RefuseOtherAccounts
	// IgnoreAccounts is for the requests that apply a configuration file, whose ARNs are checked when it is read.
	IgnoreAccounts
)

// StrictAccount returns the policy for a value of the setting --aws-strict-account.
func StrictAccount(strict bool) AccountPolicy {
	if strict {
		return RefuseOtherAccounts
	}
	return WarnOfOtherAccounts
}

// AccountUse is a request's reference to a queue or topic in an account.
type AccountUse struct {
	Exchange *rest.Exchange
	Token    *rest.Token
	// Action has its service as a prefix, as in "sqs:DeleteQueue".
	Action string
	// Account is empty if the reference has none.
	Account, Name string
}

// RefusesAccount applies Deps.OtherAccounts to a reference, and reports whether the request must be refused.
func (a *API) RefusesAccount(use AccountUse) bool {
	if !a.isOtherAccount(use.Account) {
		return false
	}
	refused := a.OtherAccounts == RefuseOtherAccounts
	account := truncate(use.Account)
	if !a.accountWarnings.Allow(use.Action + " " + account) {
		return refused
	}
	message := "a request for another AWS account uses the local queue or topic of that name; " +
		"correct the client or --aws-account, or refuse such requests with --aws-strict-account"
	if refused {
		message = "a request for another AWS account was refused because of --aws-strict-account"
	}
	attrs := []slog.Attr{
		slog.String("account", account), slog.String("server_account", a.Account), slog.String("action", use.Action),
		slog.String("name", truncate(use.Name)), slog.String("request_id", use.Exchange.RequestID),
	}
	if use.Token != nil && use.Token.Name != "" {
		attrs = append(attrs, slog.String("token", use.Token.Name))
	}
	a.Logger.LogAttrs(use.Exchange.Request.Context(), slog.LevelWarn, message, attrs...)
	return refused
}

func (a *API) isOtherAccount(account string) bool {
	return account != "" && account != a.Account && a.OtherAccounts != IgnoreAccounts
}

// truncate bounds a value from a request that is logged before it has been validated.
func truncate(s string) string { return s[:min(len(s), maxNameBytes)] }

func (c *request) refusesAccount(account, name string) bool {
	return c.isOtherAccount(account) && // saves the common case an allocation
		c.RefusesAccount(AccountUse{Exchange: c.x, Token: c.token, Action: "sqs:" + c.action.name, Account: account, Name: name})
}

// refusesARN is refusesAccount for the ARN of a queue.
func (c *request) refusesARN(text string) bool {
	arn, _ := awsarn.Parse("sqs", text)
	return c.refusesAccount(arn.Account, arn.Name)
}

// checkAccounts applies Deps.OtherAccounts to the queues that validated attributes name.
func (c *request) checkAccounts(set attributes) error {
	if c.refusesARN(awsarn.RedriveTarget(set[attrRedrive])) {
		return invalid(attrRedrive, set[attrRedrive], "Dead-letter target owner should be same as the source")
	}
	for _, source := range awsarn.RedriveSources(set[attrRedriveAllow]) {
		if c.refusesARN(source) {
			return invalid(attrRedriveAllow, set[attrRedriveAllow], "Invalid value for sourceQueueArns")
		}
	}
	return nil
}

// A process logs each combination of action and account once in a period, so that a DeleteQueue stands out among the
// sends of the same client. maxAccountWarnings bounds the lines of a period, because clients choose the accounts.
const (
	accountWarningPeriod = 10 * time.Minute
	maxAccountWarnings   = 20
)
