package doctor

import (
	"cmp"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// checkFormatLevel takes the flags that select the storage, and the effect of a level below the latest.
func checkFormatLevel(c check, level record.FormatLevel, flags, effect string) Finding {
	switch {
	case level > record.FormatLatest:
		return c.bad(Fail, "upgrade Spillway", "level %d is newer than this program's level %d", level, record.FormatLatest)
	case level < record.FormatLatest:
		return c.bad(Warn, record.FormatLatest.RaiseAdvice()+" "+flags, "level %d of %d, so %s", level, record.FormatLatest, effect)
	}
	return c.ok("level %d", level)
}

const featuresOff = "the features of the higher levels are off"

func (f *PostgresFacts) checkFormatLevel(c check, level record.FormatLevel) Finding {
	effect := featuresOff
	if level < record.FormatFailover {
		effect += ", and readers can skip messages after a failover to an asynchronous standby"
	}
	flags := "--postgres URL"
	if f.Gate != nil {
		flags = cmp.Or(f.Gate.Value.Flags, flags+" --bucket "+f.Bodies.Value.Bucket)
	}
	return checkFormatLevel(c, level, flags, effect)
}

func checkTableFormatLevel(f *Facts) Finding {
	c := check{"format_level", f.TableName}
	if failure := f.FormatLevel.Failure; failure != nil {
		return c.unchecked(failure, "dynamodb:GetItem and dynamodb:Query", "")
	}
	return checkFormatLevel(c, f.FormatLevel.Value, cmp.Or(f.Gate.Value.Flags, "--aws --table NAME --bucket NAME"), featuresOff)
}
