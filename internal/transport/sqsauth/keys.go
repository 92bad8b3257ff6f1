// Package sqsauth authenticates requests to the SQS API by verifying Signature Version 4 against a list of keys. A key
// is an access key ID with its secret, and has the rights of a rest.Token.
//
// Invariants:
//   - No request is accepted without a key.
//   - A signature covers the host, the action, the parameters and the body.
//   - No error contains a secret, or any part of an input line that could be one.
//
// Package sqsapi checks the rights. IAM and Signature Version 2 are not supported, and a replayed request is accepted
// while its signature is valid.
package sqsauth

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// Keys maps access key IDs to their keys.
type Keys map[string]*rest.Token

const (
	fieldID        = "aws_access_key_id"
	fieldMaxTopics = "max_topics"
	fieldSecret    = "aws_secret_access_key" // #nosec G101 -- the name of a setting
)

// profile is one section of a keys file.
type profile struct {
	name   string
	line   int
	values map[string]string
}

var errNoKeys = errors.New("has no keys")

// Parse parses keys in the format of AWS's credentials file, in which each profile also has rights with optional
// prefixes, or grants such as "consume = orders, shop-*", or both. Errors start with source and the line number.
func Parse(source, text string) (Keys, error) {
	var profiles []profile
	for i, line := range strings.Split(strings.TrimPrefix(text, "\ufeff"), "\n") {
		var err error
		line = strings.TrimSpace(line)
		switch {
		case strings.Contains(line, "\x00"):
			err = errors.New("save the file as UTF-8")
		case line == "", line[0] == '#', line[0] == ';':
		case line[0] == '[' && strings.HasSuffix(line, "]") && !strings.Contains(line, `"`): // a line with quotes is JSON, and may contain a secret
			profiles = append(profiles, profile{strings.Trim(line, "[] "), i + 1, make(map[string]string)})
		case len(profiles) == 0:
			err = errors.New("a key begins with its name in brackets, as in [shop]")
		default:
			err = profiles[len(profiles)-1].set(line)
		}
		if err != nil {
			return nil, fmt.Errorf("%s:%d: %w", source, i+1, err)
		}
	}
	if len(profiles) == 0 {
		return nil, fmt.Errorf("%s: %w", source, errNoKeys)
	}
	keys := make(Keys)
	for _, p := range profiles {
		if err := keys.add(p); err != nil {
			return nil, fmt.Errorf("%s:%d: %s: %w", source, p.line, p.name, err)
		}
	}
	return keys, nil
}

func (p profile) set(line string) error {
	name, value, _ := strings.Cut(line, "=")
	name, value = strings.ToLower(strings.TrimSpace(name)), strings.TrimSpace(value)
	switch single := name == fieldID || name == fieldSecret; {
	case !single && !slices.Contains(httpapi.Rights(), rest.Right(name)) &&
		!slices.Contains([]string{"rights", "prefixes", "functions", "webhooks", fieldMaxTopics}, name):
		return fmt.Errorf("must be NAME = VALUE, with the name %s, %s, rights, prefixes, functions, webhooks, %s, or that of a right",
			fieldID, fieldSecret, fieldMaxTopics)
	case len(words(value)) == 0:
		return fmt.Errorf("%s has no value", name)
	case p.values[name] != "":
		return fmt.Errorf("%s is set twice", name)
	case single && strings.ContainsAny(value, " \t\"'"):
		return fmt.Errorf("%s must be one word, without quotes or a comment", name)
	}
	p.values[name] = value
	return validateRights(name, value)
}

// validateRights validates a line with rights or a grant, so that an error has that line's number.
func validateRights(name, value string) error {
	var key rest.Token
	switch {
	case name == "rights":
		key.Rights = rightsIn(value)
	case slices.Contains(httpapi.Rights(), rest.Right(name)):
		g, err := rest.ParseGrant(rest.Right(name), words(value))
		if err != nil {
			return err
		}
		key.Grants = []rest.Grant{g}
	default:
		return nil
	}
	return key.Validate()
}

func rightsIn(list string) (rights []rest.Right) {
	for _, right := range words(strings.ToLower(list)) {
		rights = append(rights, rest.Right(right))
	}
	return rights
}

func (k Keys) add(p profile) error {
	id := p.values[fieldID]
	key := &rest.Token{Name: cmp.Or(p.name, id), Secret: p.values[fieldSecret], Prefixes: words(p.values["prefixes"])}
	rest.MarkAsKey(key)
	key.Targets = rest.Targets{Functions: words(p.values["functions"]), Webhooks: words(p.values["webhooks"])}
	key.Rights = rightsIn(p.values["rights"])
	for _, right := range httpapi.Rights() {
		if patterns, ok := p.values[string(right)]; ok {
			g, err := rest.ParseGrant(right, words(patterns))
			if err != nil {
				return err
			}
			key.Grants = append(key.Grants, g)
		}
	}
	if text, ok := p.values[fieldMaxTopics]; ok {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 {
			return fmt.Errorf("%s must be a number of at least 1; omit it for no limit", fieldMaxTopics)
		}
		key.MaxTopics = n
	}
	switch {
	case id == "" || key.Secret == "":
		return fmt.Errorf("needs %s and %s", fieldID, fieldSecret)
	case strings.ContainsAny(id, "/,"):
		return fmt.Errorf("%s must have no slash or comma", fieldID)
	case k[id] != nil:
		return fmt.Errorf("has the same %s as %s", fieldID, k[id].Name)
	}
	k[id] = key
	return key.Validate()
}

func words(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}
