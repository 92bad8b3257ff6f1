package record

// Monitored is a kind of record in a topic's ReadersPK. The topic's advisory section says which kinds it has had, so that
// the monitor and the backlog limit need no query for other topics. The value is the tag of the entry.
type Monitored AdvisoryTag

// NoteMonitored records that the topic has records of a kind.
func (t *Topic) NoteMonitored(kind Monitored) (err error) {
	t.Advisory, err = t.Advisory.With(AdvisoryTag(kind), "1")
	return err
}

// IsMonitored reports whether NoteMonitored was ever called for a kind.
func (t *Topic) IsMonitored(kind Monitored) bool { return t.Advisory.Get(AdvisoryTag(kind)) != "" }
