# latexmk runs pdflatex and BibTeX until the references have settled.
export SOURCE_DATE_EPOCH=1700000000 FORCE_SOURCE_DATE=1
echo '@book{texbook, author = "Donald E. Knuth", title = "The TeXbook", publisher = "Addison-Wesley", year = 1984}' >books.bib
for paper in $(seq 12); do
    {
        echo '\documentclass{article}\usepackage{amsmath}\begin{document}\tableofcontents'
        for part in $(seq 400); do
            echo "\\section{Part $part}\\label{s$part} See \\cite{texbook} and page \\pageref{s$((401 - part))}."
            echo "\\begin{align} \\sum_{k=1}^{$part} k^{$paper} &< \\int_0^\\infty x\\,dx \\end{align}"
        done
        echo '\bibliographystyle{plain}\bibliography{books}\end{document}'
    } >"paper$paper.tex"
done
printf '%s\n' paper*.tex | xargs -P6 -n1 latexmk -pdf -quiet
mv paper*.pdf out
