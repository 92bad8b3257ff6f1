package doctor

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/preset"
)

// savings describes each setting of preset.NewStackValues. A test compares the figures with the cost model.
var savings = map[string]string{
	"dashboard":      "$3.00 a month without the dashboard",
	"metrics":        "$2.42 a month or more with bulk metrics",
	"pollPause":      "$19 a month for each idle worker, which then takes up to 5 seconds to notice a message",
	"pollPauseAfter": "$19 a month for each worker that gets a message a minute, which then counts as idle between its messages",
	"recoveryDays": "91% of the cost of deleted objects with a restore window of 3 days instead of 35 " +
		"(this permanently expires the older restore history)",
}

// checkSavings says what a stack would save with the settings of a new one. It skips the settings that the stack has
// chosen. Its status is always OK, because nothing is wrong with such a stack.
func checkSavings(f *Facts) []Finding {
	var settings map[string]string
	if f.Stack.Failure != nil || json.Unmarshal([]byte(f.Outputs[deployed.Output]), &settings) != nil || settings["preset"] == preset.Lean {
		return nil
	}
	cheaper := preset.NewStackValues()
	maps.DeleteFunc(cheaper, func(name, _ string) bool {
		return settings[name] != "" || name == "recoveryDays" && settings["table"] != "" // an adopted table keeps its window
	})
	if pause, err := time.ParseDuration(settings["pollPause"]); err == nil && pause == 0 {
		delete(cheaper, "pollPauseAfter") // it has no effect on a stack that has chosen long polls
	}
	if len(cheaper) == 0 {
		return nil
	}
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(cheaper)) {
		parts = append(parts, savings[name])
	}
	c := check{"stack.cost", f.Stack.Value.Name}
	return []Finding{c.ok("could save %s. To do so, run: %s", strings.Join(parts, "; "), deployCommand(f, cheaper))}
}

// deployCommand returns the command that changes these settings of the stack.
func deployCommand(f *Facts, settings map[string]string) string {
	stack := f.Stack.Value
	if !stack.FromRelease { // a release may lack some of its settings
		settings = maps.Clone(settings)
		settings["stack"] = stack.Name
		return deployed.MakeDeploy(settings)
	}
	command := "spillway deploy --stack " + stack.Name
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		command += " --set " + name + "=" + settings[name]
	}
	return command
}
