# One frame for each process, traced by Cycles with two threads.  Unlike PNG, a BMP file holds no render time.
cat >scene.py <<'END'
import os
import bpy
scene = bpy.context.scene
scene.render.engine, scene.render.resolution_percentage = "CYCLES", 20
scene.cycles.samples, scene.cycles.use_denoising = 24, False
cube = bpy.data.objects["Cube"]
for frame in (1, 6):
    cube.rotation_euler[2] = frame / 5
    cube.keyframe_insert("rotation_euler", frame=frame)
bpy.ops.wm.save_as_mainfile(filepath=os.path.abspath("scene.blend"))
END
blender --background --python-exit-code 1 --python scene.py
seq 6 | xargs -P3 -n1 blender --background scene.blend --threads 2 -o //out/ -F BMP --render-frame
