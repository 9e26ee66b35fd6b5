# A pool of workers that run Ghostscript and Tesseract.  The PDF has a random id, so its text and pictures are compared.
recognize() {
    gs -q -sDEVICE=pdfimage8 -r150 -o "scan$1.pdf" -c "/Times-Roman 14 selectfont 3 {
        1 1 15 { dup 20 mul 72 exch 300 add moveto (Invoice $1 is due in ) show 3 string cvs show ( days.) show } for
        showpage } repeat"
    ocrmypdf --jobs 2 --sidecar "out/$1.txt" "scan$1.pdf" "text$1.pdf"
    grep -q "Invoice $1 is due" "out/$1.txt"
    gs -q -sDEVICE=txtwrite -o "out/$1.layer" "text$1.pdf"
    gs -q -sDEVICE=pgmraw -r50 -o "out/$1.pgm" "text$1.pdf"
}
export -f recognize
seq 11 16 | xargs -P3 -n1 bash -ec 'recognize "$0"'
