package pattern

import (
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// causes has ten causes for each language. Some differ in only a word or a status code.
var causes = map[string][]string{
	"Python": {
		`KeyError: '{word}'`,
		`ValueError: invalid literal for int() with base 10: '{text}'`,
		`FileNotFoundError: [Errno 2] No such file or directory: '{path}'`,
		`PermissionError: [Errno 13] Permission denied: '{path}'`,
		`HTTPError: 503 Server Error: Service Unavailable for url: {url}`,
		`HTTPError: 404 Client Error: Not Found for url: {url}`,
		`UniqueViolation: duplicate key value violates unique constraint "users_pkey" DETAIL: Key (name)=({text}) already exists.`,
		`ConnectionError: HTTPSConnectionPool(host='{host}', port=443): Max retries exceeded with url: {path} (Caused by SSLError('bad handshake'))`,
		`ConnectionError: HTTPSConnectionPool(host='{host}', port=443): Max retries exceeded with url: {path} (Caused by SSLError('unknown ca'))`,
		`TypeError: can't decode b'{text}', it isn't in {file}`,
	},
	"Node": {
		`TypeError: Cannot read properties of undefined (reading '{word}')`,
		`TypeError: Cannot read properties of null (reading '{word}')`,
		`Error: ENOENT: no such file or directory, open '{path}'`,
		`Error: connect ECONNREFUSED {address}`,
		`Error: connect ETIMEDOUT {address}`,
		`Error: getaddrinfo ENOTFOUND {host}`,
		`SyntaxError: Unexpected token '<', "{text}"... is not valid JSON`,
		`FetchError: request to {url} failed, reason: socket hang up`,
		`Error: payment {n} rejected: {"error":"card_declined","customer":"{text}"}`,
		`Error: payment {n} rejected: {"error":"expired_card","customer":"{text}"}`,
	},
	"Go": {
		`*fs.PathError: open {path}: no such file or directory`,
		`*fs.PathError: open {file}: permission denied`,
		`*url.Error: Post "{url}": context deadline exceeded`,
		`*url.Error: Post "{url}": dial tcp {address}: connect: connection refused`,
		`dial tcp: lookup {host} on 127.0.0.53:53: no such host`,
		`read tcp {address}->{address}: i/o timeout`,
		`strconv.Atoi: parsing "{text}": invalid syntax`,
		`charge user={n} url={url} status 502`,
		`charge user={n} url={url} status 429`,
		`order {n}: can't ship to "{text}": the customer's address isn't known`,
	},
}

var variable = regexp.MustCompile(`\{\w+\}`)

func fill(random *rand.Rand, template string) string {
	values := map[string][]string{
		"{n}":       {"7", "1001", "ord_9Xk", strconv.Itoa(random.IntN(1e6))},
		"{word}":    {"email", "sku", "unit_price", "line2", "shipping-address", "größe"},
		"{text}":    {"n/a", "twelve", "Ann Lee", "O'Brien", "12,50", "", "ann@example.com", "Rue de la Paix 4, Paris"},
		"{file}":    {"report.csv", "in/{word}.bin", "uploads/{n}/{word}", "{path}"},
		"{path}":    {"/srv/{word}/{word}.csv", "/tmp/{n}", "./{word}/{n}.pdf", `C:\data\{word}.txt`},
		"{host}":    {"db.internal", "api.example.com", "cache-2.shop.svc", "mail.example.se"},
		"{url}":     {"https://{host}/v1/{word}", "http://{address}/{n}?q={word}&page={n}", "s3://bucket/{word}"},
		"{address}": {"10.0.0.7:5432", "{host}:443", "localhost:6379", "[fd00::a:1]:80", "[::1]:8080"},
	}
	return variable.ReplaceAllStringFunc(template, func(name string) string {
		return fill(random, values[name][random.IntN(len(values[name]))])
	})
}

func TestTenCausesMakeTenGroups(t *testing.T) {
	for language, templates := range causes {
		t.Run(language, func(t *testing.T) {
			random := rand.New(rand.NewPCG(1, 2))
			groups := make(map[string]string)
			for i := range 400 {
				template := templates[i%len(templates)]
				group := Of(fill(random, template))
				if other, ok := groups[group]; ok && other != template {
					t.Fatalf("%q has two causes: %q and %q", group, other, template)
				}
				groups[group] = template
			}
			if len(groups) != len(templates) {
				t.Errorf("got %d groups, want %d: %q", len(groups), len(templates), groups)
			}
		})
	}
}

func TestEarlierPatternsSelectTheSameReasons(t *testing.T) {
	reasons := []string{"KeyError: 'email'", "KeyError: 'line2'", "KeyError: '<value1>'", "open /a/7: gone", "open /b/7: gone", "open 7: gone"}
	earlier := []string{"KeyError: 'email'", "KeyError: '*'", "KeyError: '<*>'", "open /a/*: gone", "open /b/*: gone", "open *: gone"}
	for i, pattern := range earlier {
		for j, reason := range reasons {
			if got := Matches(pattern, reason); got != (i == j) {
				t.Errorf("Matches(%q, %q) = %v", pattern, reason, got)
			}
		}
	}
}

// This is the example by which docs/guides/redrive.md explains the two kinds of placeholder.
func TestWildcardSelectsLessThanAValuePlaceholder(t *testing.T) {
	for pattern, selectsWords := range map[string]bool{"KeyError: '*'": false, "KeyError: '<value1>'": true} {
		if !Matches(pattern, "KeyError: 'line2'") || Matches(pattern, "KeyError: 'email'") != selectsWords {
			t.Errorf("%q must select an ID, and a word only if it has a value placeholder", pattern)
		}
	}
}

func FuzzPatternCanBePassedBack(f *testing.F) {
	f.Add("HTTP 12345 503\nfor a@b, \xff-7-", "")
	f.Add("error '<value1>' in /a", "error /b in 'c")
	f.Fuzz(func(t *testing.T, reason, other string) {
		got := Of(reason)
		if !Matches(got, reason) || strings.ContainsAny(got, "\x00\r\n\t") {
			t.Errorf("Of(%q) = %q, which cannot be passed back", reason, got)
		}
		if Matches(got, other) != (got == Of(other)) {
			t.Errorf("%q does not select exactly its group: %q has the pattern %q", got, other, Of(other))
		}
		if earlier := maskNumbers(reason); Matches(earlier, other) != (earlier == maskNumbers(other)) {
			t.Errorf("the earlier pattern %q has changed its meaning for %q", earlier, other)
		}
	})
}
