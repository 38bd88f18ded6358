package webhooks

import (
	"cmp"
	"crypto"
	"crypto/hmac"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"idemproxy/test/e2e/harness"
)

const day = 24 * time.Hour

// A sender simulates one webhook provider in one of its delivery formats.
type sender struct {
	name, route, path string
	// build returns the headers and body of one delivery attempt.
	build func(ev *event) (header []string, body string)
	// verify checks a delivery's signature or token, as the service would.
	verify func(r *harness.UpstreamRequest) bool
	// retries reports whether a delivery that got the status is repeated. For GitHub, it reports
	// whether the delivery is marked as failed, so that an operator or a script repeats it.
	retries func(status int) bool
	// window is the longest documented time between an event and its last redelivery.
	window time.Duration
	// largest is the size of the largest event's data, or 0 if the sender documents no limit.
	largest int
	// sharedIDs is true if deliveries for different subscriptions or sources can have the same ID.
	sharedIDs bool
}

func unless2xx(status int) bool    { return status/100 != 2 }
func only5xxOr429(status int) bool { return status/100 == 5 || status == 429 }

func unlessAcknowledged(status int) bool {
	return status != 200 && status != 201 && status != 202 && status != 204
}

var (
	stripe   = sender{name: "Stripe", route: "stripe", path: "/webhooks/stripe", build: buildStripe, verify: verifyStripe, retries: unless2xx, window: 30 * day}
	github   = sender{name: "GitHub", route: "github", path: "/webhooks/github", build: buildGitHub, verify: verifyGitHub, retries: unless2xx, window: 3 * day, largest: 25_000_000, sharedIDs: true}
	shopify  = sender{name: "Shopify", route: "shopify", path: "/webhooks/shopify", build: buildShopify, verify: verifyShopify, retries: unless2xx, window: 4 * time.Hour, sharedIDs: true}
	slack    = sender{name: "Slack", route: "slack", path: "/webhooks/slack", build: buildSlack, verify: verifySlack, retries: unless2xx, window: 25 * time.Hour, sharedIDs: true}
	standard = sender{name: "Standard Webhooks", route: "standard-webhooks", path: "/webhooks/standard", build: buildStandard, verify: verifyStandard, retries: unless2xx, window: 76 * time.Hour}
	sns      = sender{name: "SNS", route: "sns", path: "/webhooks/sns", build: buildSNS, verify: verifySNS, retries: only5xxOr429, window: time.Hour, largest: 256 << 10}
	pubsub   = sender{name: "PubSub", route: "pubsub", path: "/webhooks/pubsub", build: buildPubSub, verify: verifyToken, retries: unlessAcknowledged, window: 31 * day, largest: 10_000_000, sharedIDs: true}
	// The CloudEvents specification leaves retries to the sender, so assume that it retries little.
	cloudEvents = sender{name: "CloudEvents binary", route: "cloudevents", path: "/webhooks/cloudevents", build: buildBinaryCloudEvent, verify: verifyToken, retries: only5xxOr429, window: day, sharedIDs: true}
)

// Twilio is not among the senders, because its route replays the response's body.
var twilio = sender{name: "Twilio", route: "twilio", path: "/webhooks/twilio", build: buildTwilio, verify: verifyBasicAuth}

var senders = []sender{
	stripe, github, shopify, slack, standard, sns, pubsub, cloudEvents,
	github.variant("GitHub form", buildGitHubForm, verifyGitHub),
	shopify.variant("Shopify Events", buildShopifyEvent, verifyShopifyEvent),
	sns.variant("SNS raw", buildRawSNS, verifyBasicAuth),
	pubsub.variant("PubSub unwrapped", buildUnwrappedPubSub, verifyToken),
	cloudEvents.variant("CloudEvents structured", buildStructuredCloudEvent, verifyToken),
}

// variant returns s with another delivery format.
func (s sender) variant(name string, build func(*event) ([]string, string), verify func(*harness.UpstreamRequest) bool) sender {
	s.name, s.build, s.verify = name, build, verify
	return s
}

// An event is delivered in one or more attempts.
type event struct {
	sender       sender
	id           string
	subscription string // the hook, app, subscription, or source
	note         string // free text in the event's data
	key          *signingKey
	attempt      int // 1 for the first delivery
}

func (s sender) newEvent() *event {
	return &event{sender: s, id: harness.Unique("evt"), subscription: "1", key: genuine()}
}

// next returns the event's next delivery attempt, with a new timestamp and signature.
func (ev *event) next() harness.Request {
	ev.attempt++
	header, body := ev.sender.build(ev)
	return harness.Request{Target: ev.sender.path, Header: header, Body: body}
}

// forged returns a delivery with the event's ID and an invalid signature.
func (ev *event) forged() harness.Request {
	fake := *ev
	fake.key = attacker()
	return fake.next()
}

func (ev *event) timestamp() string { return strconv.Itoa(1_790_000_000 + 60*ev.attempt) }

// data returns the order that the event is about. All events are about the same order, and its
// fields have the names that some senders use for event IDs, so a rule that reads the wrong field
// drops events.
func (ev *event) data() string {
	return `{"id":1001,"source":"web","MessageId":"order-1001","total":"19.99","note":"` + ev.note + `"}`
}

// A signingKey holds a sender's credentials.
type signingKey struct {
	secret  string
	private *rsa.PrivateKey
}

var genuine, attacker = sync.OnceValue(newSigningKey), sync.OnceValue(newSigningKey)

func newSigningKey() *signingKey {
	return &signingKey{secret: rand.Text(), private: must(rsa.GenerateKey(rand.Reader, 2048))}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (k *signingKey) mac(message string) []byte {
	h := hmac.New(sha256.New, []byte(k.secret))
	h.Write([]byte(message))
	return h.Sum(nil)
}

func (k *signingKey) hexMAC(message string) string { return hex.EncodeToString(k.mac(message)) }

func (k *signingKey) base64MAC(message string) string {
	return base64.StdEncoding.EncodeToString(k.mac(message))
}

func (k *signingKey) signRSA(message string) []byte {
	digest := sha256.Sum256([]byte(message))
	return must(rsa.SignPKCS1v15(nil, k.private, crypto.SHA256, digest[:]))
}

func (k *signingKey) verifyRSA(message, signature string, encoding *base64.Encoding) bool {
	digest := sha256.Sum256([]byte(message))
	raw, err := encoding.DecodeString(signature)
	return err == nil && rsa.VerifyPKCS1v15(&k.private.PublicKey, crypto.SHA256, digest[:], raw) == nil
}

const jsonType = "Content-Type: application/json"

func buildStripe(ev *event) ([]string, string) {
	body := fmt.Sprintf(`{
  "id": %q,
  "object": "event",
  "data": {"object": %s},
  "pending_webhooks": %d,
  "request": {"id": "req_1", "idempotency_key": null},
  "type": "payment_intent.succeeded"
}`, ev.id, ev.data(), max(1, 3-ev.attempt))
	return []string{
		jsonType + "; charset=utf-8",
		"Stripe-Signature: t=" + ev.timestamp() + ",v1=" + ev.key.hexMAC(ev.timestamp()+"."+body),
	}, body
}

func verifyStripe(r *harness.UpstreamRequest) bool {
	timestamp, signature, _ := strings.Cut(strings.TrimPrefix(r.Header.Get("Stripe-Signature"), "t="), ",v1=")
	return signature == genuine().hexMAC(timestamp+"."+string(r.Body))
}

func buildGitHub(ev *event) ([]string, string) {
	return signGitHub(ev, "issues", jsonType, `{"action":"opened","issue":`+ev.data()+`}`)
}

func buildGitHubForm(ev *event) ([]string, string) {
	_, payload := buildGitHub(ev)
	return signGitHub(ev, "issues", "Content-Type: application/x-www-form-urlencoded", "payload="+url.QueryEscape(payload))
}

func signGitHub(ev *event, kind, contentType, body string) ([]string, string) {
	return []string{
		contentType, "X-GitHub-Event: " + kind, "X-GitHub-Delivery: " + ev.id, "X-GitHub-Hook-ID: " + ev.subscription,
		"X-Hub-Signature-256: sha256=" + ev.key.hexMAC(body),
	}, body
}

func verifyGitHub(r *harness.UpstreamRequest) bool {
	return r.Header.Get("X-Hub-Signature-256") == "sha256="+genuine().hexMAC(string(r.Body))
}

func buildShopify(ev *event) ([]string, string) {
	return []string{
		jsonType, "X-Shopify-Topic: orders/paid", "X-Shopify-Shop-Domain: example.myshopify.com",
		"X-Shopify-Event-Id: " + ev.id, "X-Shopify-Webhook-Id: " + ev.id + "-" + ev.subscription,
		"X-Shopify-Hmac-Sha256: " + ev.key.base64MAC(ev.data()),
	}, ev.data()
}

func verifyShopify(r *harness.UpstreamRequest) bool {
	return r.Header.Get("X-Shopify-Hmac-Sha256") == genuine().base64MAC(string(r.Body))
}

func buildShopifyEvent(ev *event) ([]string, string) {
	header, body := buildShopify(ev)
	for i := range header {
		header[i] = strings.TrimPrefix(header[i], "X-")
	}
	return header, body
}

func verifyShopifyEvent(r *harness.UpstreamRequest) bool {
	return r.Header.Get("Shopify-Hmac-Sha256") == genuine().base64MAC(string(r.Body))
}

// buildTwilio builds an incoming message, or a status callback if the event has a note.
func buildTwilio(ev *event) ([]string, string) {
	form := url.Values{"MessageSid": {ev.id}, "From": {"+15005550006"}}
	if ev.note != "" {
		form.Set("MessageStatus", ev.note)
	}
	return []string{"Content-Type: application/x-www-form-urlencoded", "Authorization: " + basicAuth(ev.key)}, form.Encode()
}

func buildSlack(ev *event) ([]string, string) {
	return signSlack(ev, jsonType, fmt.Sprintf(
		`{"type":"event_callback","team_id":"T1","api_app_id":"A%s","event":{"type":"app_mention","text":%q},"event_id":%q}`,
		ev.subscription, ev.note, ev.id))
}

func signSlack(ev *event, contentType, body string) ([]string, string) {
	header := []string{
		contentType, "X-Slack-Request-Timestamp: " + ev.timestamp(),
		"X-Slack-Signature: v0=" + ev.key.hexMAC("v0:"+ev.timestamp()+":"+body),
	}
	if ev.attempt > 1 {
		header = append(header, "X-Slack-Retry-Num: "+strconv.Itoa(ev.attempt-1), "X-Slack-Retry-Reason: http_timeout")
	}
	return header, body
}

func verifySlack(r *harness.UpstreamRequest) bool {
	return r.Header.Get("X-Slack-Signature") == "v0="+genuine().hexMAC("v0:"+r.Header.Get("X-Slack-Request-Timestamp")+":"+string(r.Body))
}

func buildStandard(ev *event) ([]string, string) {
	body := `{"type":"order.paid","timestamp":"2026-09-21T14:13:20Z","data":` + ev.data() + `}`
	return []string{
		jsonType, "webhook-id: " + ev.id, "webhook-timestamp: " + ev.timestamp(),
		"webhook-signature: v1," + ev.key.base64MAC(ev.id+"."+ev.timestamp()+"."+body),
	}, body
}

func verifyStandard(r *harness.UpstreamRequest) bool {
	signed := r.Header.Get("Webhook-Id") + "." + r.Header.Get("Webhook-Timestamp") + "." + string(r.Body)
	return r.Header.Get("Webhook-Signature") == "v1,"+genuine().base64MAC(signed)
}

const topicARN = "arn:aws:sns:us-west-2:123456789012:orders"

func buildSNS(ev *event) ([]string, string) {
	return signSNS(ev, map[string]string{"Type": "Notification", "Message": ev.data()})
}

func signSNS(ev *event, message map[string]string) ([]string, string) {
	message["MessageId"], message["TopicArn"] = ev.id, topicARN
	message["Timestamp"], message["SignatureVersion"] = "2026-09-21T14:13:20.000Z", "2"
	message["Signature"] = base64.StdEncoding.EncodeToString(ev.key.signRSA(snsStringToSign(message)))
	return snsHeader(ev, message["Type"]), string(must(json.MarshalIndent(message, "", "  ")))
}

func snsHeader(ev *event, kind string) []string {
	return []string{
		"Content-Type: text/plain; charset=UTF-8", "x-amz-sns-message-type: " + kind,
		"x-amz-sns-message-id: " + ev.id, "x-amz-sns-topic-arn: " + topicARN,
	}
}

func snsStringToSign(message map[string]string) string {
	var b strings.Builder
	for _, name := range []string{"Message", "MessageId", "Subject", "SubscribeURL", "Timestamp", "Token", "TopicArn", "Type"} {
		if value, ok := message[name]; ok {
			b.WriteString(name + "\n" + value + "\n")
		}
	}
	return b.String()
}

func verifySNS(r *harness.UpstreamRequest) bool {
	var message map[string]string
	return json.Unmarshal(r.Body, &message) == nil && genuine().verifyRSA(snsStringToSign(message), message["Signature"], base64.StdEncoding)
}

// buildRawSNS uses basic authentication, because raw messages have no signature.
func buildRawSNS(ev *event) ([]string, string) {
	return append(snsHeader(ev, "Notification"), "x-amz-sns-rawdelivery: true", "Authorization: "+basicAuth(ev.key)), ev.data()
}

func basicAuth(k *signingKey) string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte("sns:"+k.secret))
}

func verifyBasicAuth(r *harness.UpstreamRequest) bool {
	return r.Header.Get("Authorization") == basicAuth(genuine())
}

// bearerToken returns an Authorization header with a JWT that is new for each attempt.
func bearerToken(ev *event) string {
	encode := base64.RawURLEncoding.EncodeToString
	claims := `{"iss":"https://accounts.google.com","email":"push@shop.iam.gserviceaccount.com","iat":` + ev.timestamp() + `}`
	signed := encode([]byte(`{"alg":"RS256","typ":"JWT"}`)) + "." + encode([]byte(claims))
	return "Authorization: Bearer " + signed + "." + encode(ev.key.signRSA(signed))
}

func verifyToken(r *harness.UpstreamRequest) bool {
	parts := strings.Split(strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer "), ".")
	return len(parts) == 3 && genuine().verifyRSA(parts[0]+"."+parts[1], parts[2], base64.RawURLEncoding)
}

func buildPubSub(ev *event) ([]string, string) {
	return []string{jsonType, bearerToken(ev)}, fmt.Sprintf(
		`{"deliveryAttempt":%d,"message":{"data":%q,"messageId":%q,"message_id":%[3]q},"subscription":"projects/shop/subscriptions/s%s"}`,
		ev.attempt, base64.StdEncoding.EncodeToString([]byte(ev.data())), ev.id, ev.subscription)
}

func buildUnwrappedPubSub(ev *event) ([]string, string) {
	return []string{
		bearerToken(ev), "x-goog-pubsub-message-id: " + ev.id,
		"x-goog-pubsub-subscription-name: projects/shop/subscriptions/s" + ev.subscription,
	}, cmp.Or(ev.note, "not JSON")
}

func buildBinaryCloudEvent(ev *event) ([]string, string) {
	return []string{
		jsonType, bearerToken(ev), "ce-specversion: 1.0", "ce-type: com.example.order.paid",
		"ce-source: /shops/" + ev.subscription, "ce-id: " + ev.id,
	}, ev.data()
}

func buildStructuredCloudEvent(ev *event) ([]string, string) {
	return []string{"Content-Type: application/cloudevents+json; charset=utf-8", bearerToken(ev)}, fmt.Sprintf(
		`{"specversion":"1.0","type":"com.example.order.paid","source":"/shops/%s","id":%q,"data":%s}`, ev.subscription, ev.id, ev.data())
}
