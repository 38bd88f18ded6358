# curl.sh OPTIONS URL [KEY ITEM]...: an item with a slash is a file. The options are for the first request:
# curl 7.88 can't use a connection again with --http2-prior-knowledge.
options=$1 url=$2
shift 2
while [ $# -gt 0 ]; do
	case $2 in
	*/*) form=(-F "file=@$2") ;;
	*) form=(-d "item=$2") ;;
	esac
	# shellcheck disable=SC2206 # options are words
	all+=(--next $options --retry 5 -sS -w '\n= %{http_code} %header{x-idempotent-replay}\n' -H "Idempotency-Key: $1" "${form[@]}" "$url")
	options=
	shift 2
done
curl "${all[@]:1}" | sed -n 's/^= 000.*/error/p; s/^= //p'
