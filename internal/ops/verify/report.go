package verify

// Report is the output of `verify --json`. Its names are stable.
type Report struct {
	Stream   string `json:"stream"`
	Rows     int64  `json:"rows"`     // in the selection
	Messages int64  `json:"messages"` // that were read
	Matched  int64  `json:"matched"`  // rows whose payload is in the stream
	Judged   int64  `json:"judged"`   // rows that are known to be right or wrong
	Gone     int64  `json:"gone"`     // messages that are gone without a reason, and were not replayed

	Missing    Finding `json:"missing"`
	Twice      Finding `json:"twice"`
	Different  Finding `json:"different"`
	OutOfOrder Finding `json:"out_of_order"`
	Stuck      Finding `json:"stuck"`
	Foreign    Finding `json:"foreign"`
	Gaps       Finding `json:"gaps"` // messages that are gone, and for which no row is missing; its events are where gaps begin

	NotJudged map[Doubt]int64 `json:"not_judged"`
	Notes     []string        `json:"notes"`
}

// Findings returns the number of all findings.
func (r *Report) Findings() int64 {
	return r.Missing.Count + r.Twice.Count + r.Different.Count + r.OutOfOrder.Count + r.Stuck.Count + r.Foreign.Count + r.Gaps.Count
}

// maxExamples bounds the events that a finding lists.
const maxExamples = 1000

// Finding counts one kind of broken promise.
type Finding struct {
	Count  int64     `json:"count"`
	Events []Example `json:"events,omitempty"`
}

// Example is a row or a message. A row has no sequence, and another publisher's message may have no id.
type Example struct {
	ID       string `json:"id,omitempty"`
	Sequence uint64 `json:"sequence,omitempty"`
}

func (f *Finding) add(e entry) {
	f.Count++
	if len(f.Events) < maxExamples {
		f.Events = append(f.Events, Example{e.id, e.sequence})
	}
}

// Doubt is a reason why a row or a message is neither right nor wrong.
type Doubt string

// The keys of Report.NotJudged.
const (
	BeforeRelay    Doubt = "before_relay"
	Uncertain      Doubt = "uncertain"
	Accepted       Doubt = "accepted"
	Removed        Doubt = "removed"
	InFlight       Doubt = "in_flight"
	Scheduled      Doubt = "scheduled"
	Parked         Doubt = "parked"
	WithoutRow     Doubt = "without_row"
	EarlierMessage Doubt = "earlier_message"
	Hole           Doubt = "hole"
	Restart        Doubt = "restart"
)

// Explanations describes each doubt for people.
var Explanations = map[Doubt]string{
	BeforeRelay:    "rows from before the relay took over, or that were left out or inserted as done",
	Uncertain:      "rows for which no record says whether the relay had to publish them",
	Accepted:       "rows from before gaps were accepted",
	Removed:        "rows whose messages may have expired, or were purged or consumed",
	InFlight:       "events in flight",
	Scheduled:      "rows that are not due yet, or were marked as done before they were due",
	Parked:         "rows that are parked, or have an ignored or unknown status",
	WithoutRow:     "messages without a row: it was deleted, or never existed",
	EarlierMessage: "messages of other publishers from before the relay took over",
	Hole:           "messages that are gone, and may be outside the selection or have had a lifetime",
	Restart:        "places where positions start again, as after a restore",
}
