package reconcile

import (
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// ReadTokens reads the file's tokens. single is the unrestricted token, if any, and singleSource names its
// origin in errors. files has the token-file of each token that has one, by the token's name.
func ReadTokens(
	env resourceflag.Environment, entries []setting.Entry, single, singleSource string,
) (tokens []rest.Token, files map[string]string, _ error) {
	files = make(map[string]string)
	owners := map[string]string{single: singleSource}
	for _, e := range entries {
		d, t := declare(e), rest.Token{Name: e.Key}
		file, variable := d.flags.String("token-file", "", "`file`"), d.flags.String("token-env", "", "")
		rights := d.flags.StringSlice("rights", nil, "")
		d.flags.StringSliceVar(&t.Prefixes, "prefixes", nil, "")
		d.flags.StringSliceVar(&t.Commands, "commands", nil, "")
		d.flags.StringSliceVar(&t.Functions, "functions", nil, "")
		d.flags.StringSliceVar(&t.Webhooks, "webhooks", nil, "")
		d.flags.IntVar(&t.MaxTopics, "max-topics", 0, "")
		if _, err := d.sources.FromFile(d.flags, e, "grants"); err != nil {
			return nil, nil, err
		}
		grants, err := readGrants(e)
		if err != nil {
			return nil, nil, err
		}
		t.Grants = grants
		for _, right := range *rights {
			t.Rights = append(t.Rights, rest.Right(right))
		}
		err = t.Validate()
		switch {
		case err != nil:
		case d.sources["prefixes"] != "" && len(t.Prefixes) == 0:
			err = exit.Usagef("--prefixes: is empty; omit it to allow all topics")
		case d.sources["webhooks"] != "" && len(t.Webhooks) == 0:
			err = exit.Usagef("--webhooks: is empty; omit it to allow all webhooks")
		case d.sources["max-topics"] != "" && t.MaxTopics == 0:
			err = exit.Usagef("--max-topics: must be at least 1; omit it for no limit")
		case (*file == "") == (*variable == ""):
			err = exit.Usagef("needs either token-file or token-env")
		case *file != "":
			files[t.Name] = *file
			t.Secret, err = setting.ReadToken(*file)
		default:
			// Errors omit the variable's name, because the user may have written the secret in its place.
			if value, set := env.LookupEnv(*variable); !set {
				err = exit.Usagef("--token-env: the named variable is not set")
			} else if t.Secret, err = setting.ParseToken(value); err != nil {
				err = exit.Usagef("--token-env: the named variable: %w", err)
			}
		}
		if owner, taken := owners[t.Secret]; err == nil && taken {
			err = exit.Usagef("has the same secret as %s", owner)
		}
		if err != nil {
			return nil, nil, d.locate(err)
		}
		owners[t.Secret] = t.Name
		tokens = append(tokens, t)
	}
	return tokens, files, nil
}

// readGrants reads the section of a token that maps rights to names and prefixes.
func readGrants(token setting.Entry) (grants []rest.Grant, _ error) {
	section, _ := token.Child("grants")
	d, patterns := declare(section), make(map[rest.Right]*[]string)
	for _, right := range httpapi.Rights() {
		patterns[right] = d.flags.StringSlice(string(right), nil, "")
	}
	if _, err := d.sources.FromFile(d.flags, section); err != nil {
		return nil, err
	}
	for _, right := range httpapi.Rights() {
		if d.sources[string(right)] == "" {
			continue
		}
		g, err := rest.ParseGrant(right, *patterns[right])
		if err != nil {
			return nil, d.locate(err)
		}
		grants = append(grants, g)
	}
	return grants, nil
}
