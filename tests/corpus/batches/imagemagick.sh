# Pictures are changed in place, and then joined into a contact sheet.
seq 12 | xargs -P6 -I{} convert logo: -resize 250% -swirl {}0 out/{}.jpg
find out -name '*.jpg' -print0 | xargs -0 -P6 -n1 mogrify -unsharp 0x3 -resize 50% -strip
montage out/*.jpg -geometry 160x120+2+2 out/sheet.ppm
