package reconcile

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// configDifferences is differences for the config of a topic or a subscription. An optional setting that the response
// omits counts as its zero value.
func (r *resource) configDifferences(current, declared any) []string {
	have := asJSON(current).(map[string]any)
	for _, s := range topics.SettingsOf(r.kind) {
		if zero, _ := s.Field.Value(); s.Optional && have[s.Name] == nil {
			have[s.Name] = asJSON(zero)
		}
	}
	return r.differences("", have, asJSON(declared))
}

// differences returns a line with the current and the wanted value for each setting under field that differs.
func (r *resource) differences(field string, have, want any) (changes []string) {
	if wanted, isObject := want.(map[string]any); isObject && field != "filter" { // a filter is replaced as a whole
		had, _ := have.(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(wanted)) {
			changes = append(changes, r.differences(strings.TrimPrefix(field+"."+name, "."), had[name], wanted[name])...)
		}
		return changes
	}
	if reflect.DeepEqual(have, want) {
		return nil
	}
	key := setting.Key(field)
	if name, ok := strings.CutPrefix(field, "attributes."); ok {
		key = "attribute " + name
	}
	return []string{fmt.Sprintf("%s: %s -> %s", key, r.valueText(key, have), r.valueText(key, want))}
}

// valueText formats an API value as it would be written in the file.
func (r *resource) valueText(key string, value any) string {
	number, isNumber := value.(float64)
	switch f := r.flags.Lookup(key); {
	case value == nil || value == "":
		return "none"
	case key == "filter":
		text, _ := json.Marshal(value)
		return string(text)
	case !isNumber:
		return fmt.Sprint(value)
	case f != nil && number > 0:
		if _, isDuration := f.Value.(*units.Duration); isDuration {
			return units.FormatPeriod(&number)
		}
	}
	return queue.Plain(number)
}

// asJSON converts a config to generic JSON values, which drops the settings that are not set.
func asJSON(config any) (tree any) {
	text, _ := json.Marshal(config)
	_ = json.Unmarshal(text, &tree)
	return tree
}
