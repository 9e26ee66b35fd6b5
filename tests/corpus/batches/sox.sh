# Background jobs of the shell.  SoX normalizes through a removed file, and LAME rewrites the start of its output.
for track in $(seq 6); do
    sox -R -n -r 96000 -c 2 "$track.flac" synth 30 pluck "${track}10" pinknoise gain -6 &&
        sox -R "$track.flac" -b 16 -t wav - reverb rate -v 44100 gain -n -1 | lame --quiet -V2 - "out/$track.mp3" &
    jobs+=($!)
done
for job in "${jobs[@]}"; do wait "$job"; done
