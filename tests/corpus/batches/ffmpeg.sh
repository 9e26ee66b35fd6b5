# Encoders with threads.  Their number is fixed, because it changes what x264 writes.
encode() {
    ffmpeg -nostdin -loglevel error -f lavfi -i "testsrc2=size=480x270:duration=6,hue=h=$1" \
        -f lavfi -i "sine=frequency=${1}0:duration=6" -c:v libx264 -threads 2 -c:a flac -bitexact "out/$1.mkv"
}
export -f encode
seq 20 20 240 | xargs -P4 -n1 bash -c 'encode "$0"'
