package fsck

// judgeSchedules checks that runs will find each schedule.
func (l *look) judgeSchedules() {
	for _, due := range l.schedules {
		if t := l.topics[due.Topic]; due.At != 0 && !l.occurrences[due] && t != nil && !l.deleting(due.Topic) {
			l.report(&Finding{
				Kind: Missing, Topic: t.name, Key: due.Key().String(), Text: "the next occurrence of schedule " + due.Name + " is gone",
				Effect: "the schedule appends nothing", Remedy: "remove the schedule and add it again",
			})
		}
	}
}
