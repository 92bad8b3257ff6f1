package postgres

import (
	"cmp"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// publicOptions are the options that may be needed to connect, and that hold no secret.
var publicOptions = []string{
	"sslmode", "sslrootcert", "sslcert", "sslkey", "sslnegotiation", "channel_binding", "passfile", "default_query_exec_mode",
}

// keywordValue matches a setting of a connection string that is not a URL.
var keywordValue = regexp.MustCompile(`(\w+)\s*=\s*(?:'((?:[^'\\]|\\.)*)'|((?:[^\s\\]|\\.)*))`)

// PublicURL returns a URL that leads to the same data as a connection string, but has no password.
func PublicURL(connection string) string {
	config, err := parse(connection, "")
	if err != nil {
		return "URL"
	}
	c, options := config.ConnConfig, optionsOf(connection)
	for name := range options {
		if !slices.Contains(publicOptions, name) {
			options.Del(name)
		}
	}
	if path := takeSearchPath(c); path != "" {
		options.Set("search_path", path)
	}
	database := cmp.Or(c.Database, c.User)
	hosts := strings.TrimSuffix(describe(c), "/"+database)
	if strings.HasPrefix(c.Host, "/") { // the folder of a socket
		hosts = ""
		options.Set("host", c.Host)
		options.Set("port", strconv.Itoa(int(c.Port)))
	}
	public := "postgres://" + url.User(c.User).String() + "@" + hosts + "/" + url.PathEscape(database)
	if len(options) > 0 {
		public += "?" + strings.ReplaceAll(options.Encode(), "+", "%20")
	}
	return public
}

func optionsOf(connection string) url.Values {
	if strings.HasPrefix(connection, "postgres://") || strings.HasPrefix(connection, "postgresql://") {
		_, query, _ := strings.Cut(connection, "?")
		options, _ := url.ParseQuery(query) // it returns the valid options in any case
		return options
	}
	options := url.Values{}
	for _, match := range keywordValue.FindAllStringSubmatch(connection, -1) {
		options.Set(match[1], strings.NewReplacer(`\\`, `\`, `\'`, `'`).Replace(match[2]+match[3]))
	}
	return options
}
