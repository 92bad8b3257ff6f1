package audit

import (
	"encoding/json"
	"fmt"
	"net/url"
	"reflect"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// Hidden replaces a value that may be a secret or a part of a message.
	Hidden = "(hidden)"
	// Unreadable replaces a value that could not be read before the change.
	Unreadable = "(unreadable)"
	// maxValueBytes bounds a logged value.
	maxValueBytes = 512
)

// zeroWords has, by path, the word for each setting whose zero value has a special meaning.
var zeroWords = func() map[string]string {
	words := map[string]string{"subscription.ordering": "none", "redrive.rate": "unlimited", "schedule.message.ttl": "default", "schedule.interval": "none"}
	for _, kind := range []string{"topic", "subscription"} {
		for _, s := range topics.SettingsOf(kind) {
			words[kind+"."+s.Name] = s.ZeroMeans
		}
	}
	return words
}()

// show returns a value in the form in which it is logged, which is the syntax of the command line.
func show(path string, v reflect.Value) any {
	empty, word := field{value: v}.isEmpty(), zeroWords[path]
	if empty && word != "" {
		return word
	}
	switch value := v.Interface().(type) {
	case time.Duration:
		return amount.Text(value)
	case []time.Duration:
		texts := make([]string, len(value))
		for i, d := range value {
			texts[i] = amount.Text(d)
		}
		return strings.Join(texts, ",")
	case queue.Millis:
		return timeText(value)
	case record.RateLimit:
		return fmt.Sprintf("%d/%s", value.Deliveries, amount.Text(value.Period))
	}
	switch {
	case v.CanInt() && strings.HasSuffix(path, "bytes"):
		return amount.SizeText(v.Int())
	case v.CanInt() && word != "":
		return fmt.Sprint(v.Int()) // log indexes reject a JSON field that is sometimes a number and sometimes a word
	case v.Kind() == reflect.Bool, v.CanInt(), v.CanUint(), v.CanFloat():
		return v.Interface()
	case empty:
		return ""
	case isAddress(path):
		return truncate(redactAddress(v.String()))
	case !isPublic(path):
		return Hidden
	}
	return Text(v.Interface())
}

func timeText(t queue.Millis) string { return t.Time().UTC().Format(time.RFC3339Nano) }

// Text returns a string as it is, and any other value as JSON. It truncates a long result.
func Text(value any) string {
	if v := reflect.ValueOf(value); v.Kind() == reflect.String {
		return truncate(v.String())
	}
	encoded, _ := json.Marshal(value) // the values come from JSON
	var text string
	if json.Unmarshal(encoded, &text) != nil {
		text = string(encoded)
	}
	return truncate(text)
}

func truncate(text string) string {
	if len(text) <= maxValueBytes {
		return text
	}
	return strings.ToValidUTF8(text[:maxValueBytes], "") + "..."
}

// redactAddress returns an ARN whole, and of a URL only the origin: its user, password, path and query can all be secrets.
func redactAddress(address string) string {
	if strings.HasPrefix(address, "arn:") {
		return address
	}
	u, err := url.Parse(address)
	if err != nil || u.Host == "" {
		return Hidden
	}
	origin := u.Scheme + "://" + u.Host
	if strings.TrimSuffix(address, "/") == origin {
		return address
	}
	return origin + "/" + Hidden
}
