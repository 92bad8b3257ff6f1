// Package sqsauth finds out who calls the SQS API: it checks Signature Version 4 against a list of keys.
//
// Vocabulary: a key is an access key id with its secret, and the rights of an rest.Token.
//
// Invariants: without a key nothing is accepted; a signature covers host, action, parameters and body; no error has a secret, or
// anything of a line that could be one.
//
// Non-goals: judging rights (internal/transport/sqsapi does), IAM, Signature Version 2, refusing a replay while its signature is valid.
package sqsauth

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"unicode"

	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// Keys are the keys by their access key ids.
type Keys map[string]*rest.Token

const (
	fieldID     = "aws_access_key_id"
	fieldSecret = "aws_secret_access_key" // #nosec G101 -- the name of a setting
)

// profile is one section of the text.
type profile struct {
	name   string
	line   int
	values map[string]string
}

// Parse reads keys in the form of AWS's credentials file, in which each profile also has rights, and may have prefixes. Errors begin
// with source and the line.
func Parse(source, text string) (Keys, error) {
	var profiles []profile
	for i, line := range strings.Split(strings.TrimPrefix(text, "\ufeff"), "\n") {
		var err error
		switch line = strings.TrimSpace(line); {
		case strings.Contains(line, "\x00"):
			err = errors.New("save the file as UTF-8")
		case line == "", line[0] == '#', line[0] == ';':
		case line[0] == '[' && strings.HasSuffix(line, "]") && !strings.Contains(line, `"`): // JSON, which may have a secret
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
		return nil, fmt.Errorf("%s: has no keys", source)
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
	case !single && name != "rights" && name != "prefixes":
		return fmt.Errorf("must be NAME = VALUE, with the name %s, %s, rights or prefixes", fieldID, fieldSecret)
	case len(words(value)) == 0:
		return fmt.Errorf("%s has no value", name)
	case p.values[name] != "":
		return fmt.Errorf("%s is there twice", name)
	case single && strings.ContainsAny(value, " \t\"'"):
		return fmt.Errorf("%s must be one word, without quotes or a comment", name)
	}
	p.values[name] = value
	return nil
}

func (k Keys) add(p profile) error {
	id := p.values[fieldID]
	key := &rest.Token{Name: cmp.Or(p.name, id), Secret: p.values[fieldSecret], Prefixes: words(p.values["prefixes"])}
	for _, right := range words(strings.ToLower(p.values["rights"])) {
		key.Rights = append(key.Rights, rest.Right(right))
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
