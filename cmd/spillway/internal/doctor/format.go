package doctor

import "github.com/spillway-mq/spillway/internal/store/meta/record"

func checkFormatLevel(c check, level record.FormatLevel) Finding {
	switch {
	case level > record.FormatLatest:
		return c.bad(Fail, "upgrade Spillway", "level %d is newer than this program's level %d", level, record.FormatLatest)
	case level < record.FormatLatest:
		return c.bad(Warn, record.FormatLatest.RaiseAdvice(), "level %d of %d, so the features of the higher levels are off", level, record.FormatLatest)
	}
	return c.ok("level %d", level)
}

func checkTableFormatLevel(f *Facts) Finding {
	c := check{"format_level", f.TableName}
	if failure := f.FormatLevel.Failure; failure != nil {
		return c.unchecked(failure, "dynamodb:GetItem and dynamodb:Query", "")
	}
	return checkFormatLevel(c, f.FormatLevel.Value)
}
