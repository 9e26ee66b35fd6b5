# A sweep over the load of a rectifier.
for load in $(seq 12); do
    cat >"load$load.cir" <<END
rectifier
V1 in 0 SIN(0 10 1k)
D1 in top diode
R1 top 0 ${load}k
C1 top 0 1u
.model diode D(IS=1n CJO=10p)
.control
tran 100u 300m 0 1u
linearize
wrdata out/$load.data v(top)
quit
.endc
.end
END
done
printf '%s\n' load*.cir | xargs -P6 -n1 ngspice -b
