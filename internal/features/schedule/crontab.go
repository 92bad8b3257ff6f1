package schedule

import (
	"hash/fnv"
	"regexp"
	"strconv"
	"strings"

	cron "github.com/netresearch/go-cron"
)

// dialect is the syntax of crontab, plus the L, W and # of Quartz.
const dialect = cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.DowOrDom | cron.Descriptor | cron.Extended

// cronField describes one of the five fields. names has the names of its values, starting with lowest.
type cronField struct {
	lowest, highest int
	names           []string
}

var cronFields = [...]cronField{
	{0, 59, nil},
	{0, 23, nil},
	{1, 31, nil},
	{1, 12, strings.Fields("january february march april may june july august september october november december")},
	{0, 6, strings.Fields("sunday monday tuesday wednesday thursday friday saturday")},
}

var cronName = regexp.MustCompile(`[A-Za-z]{4,}`)

// parseCron parses an expression whose times count as UTC. Only an expression that the library rejects is translated,
// so the translation cannot change the timing of a stored schedule that the library accepts.
func parseCron(expression string) (cron.Schedule, error) {
	parsed, err := parseWithLibrary(expression)
	fields := strings.Fields(expression)
	if err == nil || len(fields) != len(cronFields) {
		return parsed, err
	}
	seed := fnv.New32a()
	_, _ = seed.Write([]byte(expression)) // never fails
	for i, field := range cronFields {
		items := strings.Split(cronName.ReplaceAllStringFunc(fields[i], field.abbreviate), ",")
		for j, item := range items {
			items[j] = withoutLongStep(i, field.resolveRandom(item, int(seed.Sum32()>>(4*i+1))))
		}
		fields[i] = strings.Join(items, ",")
	}
	return parseWithLibrary(strings.Join(fields, " "))
}

func parseWithLibrary(expression string) (cron.Schedule, error) {
	return cron.MustNewParser(dialect).WithMaxSearchYears(searchYears).Parse("TZ=UTC " + expression)
}

// abbreviate shortens a name such as Monday or Sept to the three letters that the library knows.
func (f cronField) abbreviate(word string) string {
	for _, name := range f.names {
		if strings.HasPrefix(name, strings.ToLower(word)) {
			return name[:3]
		}
	}
	return word
}

// resolveRandom replaces a random range of cronie, such as 0~30 or ~, by one of its values. The seed comes from the
// expression, so that every process picks the same value.
func (f cronField) resolveRandom(item string, seed int) string {
	from, to, random := strings.Cut(item, "~")
	if !random {
		return item
	}
	lo, hi := f.value(from, f.lowest), f.value(to, f.highest)
	if lo < f.lowest || hi < lo || hi > f.highest {
		return item // the library rejects it
	}
	return strconv.Itoa(lo + seed%(hi-lo+1))
}

// value reads a number or a name. It returns fallback for an empty text, and -1 for an invalid one.
func (f cronField) value(text string, fallback int) int {
	if text == "" {
		return fallback
	}
	for i, name := range f.names {
		if strings.EqualFold(text, name[:3]) {
			return f.lowest + i
		}
	}
	if n, err := strconv.Atoi(text); err == nil {
		return n
	}
	return -1
}

// withoutLongStep replaces a range whose step reaches past its end, such as */60 for minutes, by its first value. That
// is all that crontab matches for it, and the library rejects such a step.
func withoutLongStep(field int, item string) string {
	span, step, _ := strings.Cut(item, "/")
	if n, err := strconv.Atoi(step); err != nil || n < 2 || isValidItem(field, item) || !isValidItem(field, span) {
		return item
	}
	if span == "*" {
		return strconv.Itoa(cronFields[field].lowest)
	}
	first, _, _ := strings.Cut(span, "-")
	return first
}

func isValidItem(field int, item string) bool {
	fields := []string{"*", "*", "*", "*", "*"}
	fields[field] = item
	_, err := parseWithLibrary(strings.Join(fields, " "))
	return err == nil
}

// hasFixedTime reports whether crontab runs an expression late when the clocks skip its time: it does unless the minute
// or the hour begins with a wildcard.
func hasFixedTime(expression string) bool {
	fields := strings.Fields(expression)
	if len(fields) < 2 {
		return expression != "@hourly"
	}
	return !strings.ContainsAny(fields[0][:1]+fields[1][:1], "*?")
}
