package wait

import "context"

type observerKey struct{}

// WithObserver lets the caller of a function that retries without end learn why each attempt has failed.
func WithObserver(ctx context.Context, observe func(failure error)) context.Context {
	return context.WithValue(ctx, observerKey{}, observe)
}

// ReportFailure passes the error of an attempt to the context's observer, if it has one.
func ReportFailure(ctx context.Context, failure error) {
	if observe, has := ctx.Value(observerKey{}).(func(error)); has {
		observe(failure)
	}
}
