package resourceflag

import (
	"cmp"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/pkg/client"
)

// Topic holds the flags of a topic's config.
type Topic struct {
	patch               client.TopicPatch
	readSettings        func() error
	segments            int
	attributes, removed []string
}

// Register adds the flags to fs. create selects the flags of a creation instead of an update.
func (f *Topic) Register(fs *pflag.FlagSet, create bool) {
	f.readSettings = registerSettings(fs, topics.TopicSettings(new(topics.Config), &f.patch))
	fs.Lookup("min-segments").DefValue = "1" // for the help
	fs.StringArrayVar(&f.attributes, "attribute", nil, "custom attribute (label), as `name=value`; may be repeated")
	if !create {
		fs.StringArrayVar(&f.removed, "remove-attribute", nil, "`name` of an attribute to remove; may be repeated")
	} else {
		fs.IntVar(&f.segments, "segments", 1, "alias for --min-segments")
	}
}

// read returns the settings whose flags were set, and the attributes separately.
func (f *Topic) read(fs *pflag.FlagSet) (p client.TopicPatch, attributes map[string]string, err error) {
	err = f.readSettings()
	if fs.Changed("segments") {
		f.patch.Scaling.MinSegments = &f.segments
	}
	p = f.patch
	if *p.Retention == (client.Retention{}) {
		p.Retention = nil
	}
	if *p.Scaling == (client.Scaling{}) {
		p.Scaling = nil
	}
	if fs.Changed("segments") && fs.Changed("min-segments") {
		return p, nil, exit.Usagef("--segments is an alias for --min-segments: use only one of them")
	}
	attributes, pairsErr := setting.Pairs("--attribute", f.attributes)
	return p, attributes, cmp.Or(err, pairsErr)
}

// Config returns the settings whose flags were set. The other fields are nil.
func (f *Topic) Config(fs *pflag.FlagSet) (client.TopicConfig, error) {
	p, attributes, err := f.read(fs)
	return topics.ConfigOfPatch(&p, attributes), err
}

// Patch returns the settings whose flags were set, as an update.
func (f *Topic) Patch(fs *pflag.FlagSet) (client.TopicPatch, error) {
	p, attributes, err := f.read(fs)
	if len(attributes)+len(f.removed) > 0 {
		p.Attributes = make(map[string]*string, len(attributes)+len(f.removed))
	}
	for name, value := range attributes {
		p.Attributes[name] = &value
	}
	for _, name := range f.removed {
		if _, set := p.Attributes[name]; set {
			return p, exit.Usagef("attribute %q is both set and removed", name)
		}
		p.Attributes[name] = nil
	}
	return p, err
}
