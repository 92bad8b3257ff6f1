package reconcile

import (
	"strings"
	"testing"
)

func TestWarningsAboutLosses(t *testing.T) {
	const (
		topic     = "topics: {t: {%}}"
		compacted = "topics: {t: {compaction: latest_per_key, %}}"
	)
	for _, c := range []struct{ file, before, after, want string }{
		{topic, "retention-age: 30d", "retention-age: 7d", ""}, // it drops no unfinished message
		{topic, "", "default-ttl: 1h", "default-ttl changes from none to 1h"},
		{topic, "default-ttl: 1h", "default-ttl: 0", ""},
		{topic, "", "compaction: latest_per_key", "compaction changes from none to latest_per_key"},
		{compacted, "tombstone-grace: 2h", "tombstone-grace: 1h", "tombstone-grace changes from 2h to 1h"},
		{compacted, "tombstone-grace: 1h", "tombstone-grace: 2h", ""},
		{compacted, "compact-unread: false", "compact-unread: true", "compact-unread changes from false to true"},
	} {
		t.Run(c.before+" to "+c.after, func(t *testing.T) {
			const marker = "will keep fewer messages"
			f, after := newFleet(t), strings.Replace(c.file, "%", c.after, 1)
			if log := f.start(strings.Replace(c.file, "%", c.before, 1)); strings.Contains(log, marker) {
				t.Errorf("a warning about a new topic: %s", log)
			}
			want := min(1, len(c.want))
			if _, warnings := f.check(after); len(warnings) != want || !strings.Contains(strings.Join(warnings, ""), c.want) {
				t.Errorf("the check warns %q, want %q", warnings, c.want)
			}
			log := f.start(after)
			if strings.Count(log, marker) != want || strings.Count(log, "level=WARN") < want || !strings.Contains(log, c.want) {
				t.Errorf("the start logs %q, want %q", log, c.want)
			}
		})
	}
}
