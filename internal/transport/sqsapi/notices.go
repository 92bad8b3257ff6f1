package sqsapi

import (
	"log/slog"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// LogNotices logs a warning for each attribute without effect that a request has set on a queue or an SNS topic.
func (a *API) LogNotices(x *rest.Exchange, token *rest.Token, topic string, notices []wire.Notice) {
	for _, n := range notices {
		attrs := []slog.Attr{slog.String("topic", topic), slog.String("notice", n.Code), slog.String("request_id", x.RequestID)}
		if token != nil && token.Name != "" {
			attrs = append(attrs, slog.String("token", token.Name))
		}
		a.Logger.LogAttrs(x.Request.Context(), slog.LevelWarn, n.Message, attrs...)
	}
}
