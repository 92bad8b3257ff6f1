package sqsapi

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/lib/awspolicy"
)

// Guards refuse the requests of SQS and SNS that would seem to succeed, but not do what AWS does. None refuses a value that
// the queue, topic or subscription already has, because frameworks set up their resources at each start.
type Guards struct {
	// Account, unless empty, is the only account that URLs and ARNs may have. A server has one set of queues and topics, so a
	// request for another account cannot reach the resource that its sender has in mind.
	Account string
	// HasKey says that a customer's KMS key encrypts the stores.
	HasKey bool
	// Off refuses nothing.
	Off bool
}

type guardsKey struct{}

// WithGuards returns a context for in-process requests to which g applies, instead of the API's own guards.
func WithGuards(ctx context.Context, g Guards) context.Context {
	return context.WithValue(ctx, guardsKey{}, g)
}

// GuardsFor returns the guards that apply to a request.
func (a *API) GuardsFor(ctx context.Context) Guards {
	if g, ok := ctx.Value(guardsKey{}).(Guards); ok {
		return g
	}
	return a.Guards
}

// RefusesAccount reports whether a URL or ARN with this account must be refused. account is empty if it has none.
func (g Guards) RefusesAccount(account string) bool {
	return !g.Off && g.Account != "" && account != "" && account != g.Account
}

// RefusesQueue is RefusesAccount for the ARN of a queue. It accepts any other text.
func (g Guards) RefusesQueue(text string) bool {
	arn, _ := awsarn.Parse("sqs", text)
	return g.RefusesAccount(arn.Account)
}

// AccountAdvice is the sentence, without its period, that ends the refusal of an account.
func (g Guards) AccountAdvice() string {
	return fmt.Sprintf("This server has only the account %s; use that in URLs and ARNs", g.Account)
}

// Refusal returns the reason why an attribute of a queue or topic cannot change from stored to value, or "".
func (g Guards) Refusal(name, stored, value string) string {
	switch {
	case g.Off, value == "", value == stored:
	case name == attrPolicy && addsDenial(stored, value):
		return "Spillway does not evaluate policies, so a Deny statement would deny nothing. " +
			"Remove it, and restrict access with the rights and prefixes of keys"
	case name == attrKMSKey && !g.HasKey && !isKeyOfAWS(value):
		return "Spillway would encrypt nothing with this key. " +
			"Remove the attribute, and encrypt the server's disk, database or bucket, or deploy the stack with kmsKey"
	}
	return ""
}

// addsDenial ignores statements that only demand TLS, which tools add to every policy.
func addsDenial(stored, policy string) bool {
	have := awspolicy.Denials(stored)
	return slices.ContainsFunc(awspolicy.Denials(policy), func(s awspolicy.Statement) bool {
		return !s.OnlyWithoutTLS() && !slices.ContainsFunc(have, func(old awspolicy.Statement) bool { return reflect.DeepEqual(old, s) })
	})
}

// isKeyOfAWS recognizes the alias of a key that AWS manages, such as alias/aws/sqs, and the ARN of such an alias.
func isKeyOfAWS(key string) bool {
	return strings.HasPrefix(key[strings.LastIndexByte(key, ':')+1:], "alias/aws/")
}

func (c *request) guards() Guards { return c.GuardsFor(c.ctx) }

// checkGuards applies the guards to validated attributes. q has no subscription if the queue is new.
func (c *request) checkGuards(q sqsQueue, set attributes) error {
	g := c.guards()
	var stored attributes
	if q.sub != nil {
		stored = sqsSettings(&q.sub.SubscriptionConfig).Attributes
	}
	if target := awsarn.RedriveTarget(set[attrRedrive]); g.RefusesQueue(target) && target != awsarn.RedriveTarget(stored[attrRedrive]) {
		return invalid(attrRedrive, set[attrRedrive], "Dead-letter target owner should be same as the source. "+g.AccountAdvice())
	}
	for _, source := range awsarn.RedriveSources(set[attrRedriveAllow]) {
		if g.RefusesQueue(source) && !slices.Contains(awsarn.RedriveSources(stored[attrRedriveAllow]), source) {
			return invalid(attrRedriveAllow, set[attrRedriveAllow], "Invalid value for sourceQueueArns. "+g.AccountAdvice())
		}
	}
	for _, name := range []string{attrKMSKey, attrPolicy} {
		if reason := g.Refusal(name, stored[name], set[name]); reason != "" {
			return badValue(name, reason)
		}
	}
	return nil
}
